"""Adds the programs to the wheel of `cargo xtask package`. A wheel that pip builds from a clone has only the module."""

import os
import re
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface


def lote_version() -> str:
    if "LOTE_VERSION" in os.environ:
        return os.environ["LOTE_VERSION"]
    workspace = Path(__file__).parents[2] / "Cargo.toml"
    return str(re.findall(r'(?m)^version = "(.+)"', workspace.read_text(encoding="utf-8"))[0])


class Dependencies(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        # The wheel with the programs requires nothing, because it has to install without a network.
        metadata["dependencies"] = [] if "LOTE_PLATFORM" in os.environ else ["cloudpickle>=3"]


class Platform(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        platform = os.environ.get("LOTE_PLATFORM")
        if platform is None:
            return

        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform}"
        build_data["shared_scripts"] = {f"programs/{name}": name for name in ("lote", "lote-sim")}
