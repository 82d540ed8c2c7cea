"""Lists the public Rust paths of a release, in the form that `rust_paths.rs` compiles.

Run this in a checkout of the release, and save the output as `COMMIT/rust-paths.in`:

    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Zunstable-options --output-format json --document-hidden-items" \\
        cargo doc --workspace --no-deps --lib
    python3 rust_paths.py target/doc

The members of generic types, and generic methods, are left out, because Rust cannot name them without their parameters.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

NAMED_KINDS = {"module", "struct", "enum", "trait", "type_alias", "function", "constant", "static", "macro"}
#: These modules exist only with a feature that the workspace does not enable.
LEFT_OUT = {"lote_slurm::fuzzing", "lote_slurm::pmi"}


def kind_of(item: dict) -> str:
    return next(iter(item["inner"]))


def is_generic(inner: dict) -> bool:
    return any("lifetime" not in parameter["kind"] for parameter in inner["generics"]["params"])


class Workspace:
    """The public items of all crates, by the paths at which they are defined."""

    def __init__(self):
        #: For each module, its public names and the paths that define them.
        self.modules: dict[str, dict[str, set[str]]] = {}
        self.globs: list[tuple[str, str]] = []
        #: For each type, the macros that check its members, and their arguments.
        self.members: dict[str, dict[str, list[str]]] = {}

    def read_module(self, crate: dict, module: dict, path: str) -> None:
        names = self.modules[path] = {}
        for item in self.items(crate, module["inner"]["module"]["items"]):
            kind = kind_of(item)
            inner = item["inner"][kind]
            if kind == "use":
                # Private modules have no path. The old names in `released_paths` are in the earlier lists.
                known = crate["paths"].get(str(inner["id"]))
                target = "::".join(known["path"]) if known else inner["source"]
                if inner["is_glob"]:
                    self.globs.append((path, target))
                else:
                    names.setdefault(inner["name"], set()).add(target)
            elif kind in NAMED_KINDS and not (kind == "module" and inner["is_stripped"]):
                names.setdefault(item["name"], set()).add(f"{path}::{item['name']}")

    def read_type(self, crate: dict, item: dict, path: str) -> None:
        inner = item["inner"][kind_of(item)]
        if is_generic(inner):
            return

        implementations = [block["inner"]["impl"] for block in self.items(crate, inner["impls"])]
        own = [
            member for block in implementations if not block["trait"] for member in self.items(crate, block["items"])
        ]
        methods = [it["name"] for it in own if "function" not in it["inner"] or not is_generic(it["inner"]["function"])]
        self.members[path] = {"methods": methods}

        if "variants" in inner:
            variants = self.items(crate, inner["variants"])
            self.members[path]["variants"] = [
                f"{variant['name']}({' '.join(self.fields(crate, variant['inner']['variant']['kind']))})"
                for variant in variants
            ]
        else:
            self.members[path]["fields"] = self.fields(crate, inner["kind"])

    def fields(self, crate: dict, shape) -> list[str]:
        if isinstance(shape, str):
            return []
        (fields,) = shape.values()
        ids = fields["fields"] if isinstance(fields, dict) else fields
        return [field["name"] for field in self.items(crate, ids)]

    @staticmethod
    def items(crate: dict, ids: list) -> list[dict]:
        return [crate["index"][str(id)] for id in ids if str(id) in crate["index"]]

    def read_crate(self, crate: dict) -> None:
        for id, item in crate["index"].items():
            if item["crate_id"] != 0 or id not in crate["paths"]:
                continue
            path = "::".join(crate["paths"][id]["path"])
            if kind_of(item) == "module":
                self.read_module(crate, item, path)
            elif kind_of(item) in ("struct", "enum"):
                self.read_type(crate, item, path)

    def print_module(self, path: str, definition: str) -> None:
        """Prints a module's names. A type's members are printed once, at its first path."""
        names = dict(self.modules[definition])
        for module, target in self.globs:
            if module == definition:
                names = self.modules.get(target, {}) | names
        names = {name: names[name] for name in sorted(names) if f"{path}::{name}" not in LEFT_OUT}
        if names:
            print(f"names!({path}: {' '.join(names)});")

        for name, targets in names.items():
            for target in sorted(targets):
                for macro, members in self.members.pop(target, {}).items():
                    if members:
                        print(f"{macro}!({path}::{name}: {' '.join(sorted(members))});")
                if target in self.modules:
                    self.print_module(f"{path}::{name}", target)


if __name__ == "__main__":
    files = sorted(Path(sys.argv[1]).glob("lote_*.json"))
    workspace = Workspace()
    for file in files:
        workspace.read_crate(json.loads(file.read_text()))
    print("// Written by ../rust_paths.py.")
    for file in files:
        workspace.print_module(file.stem, file.stem)
