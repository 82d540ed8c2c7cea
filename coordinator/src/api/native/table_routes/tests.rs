//! Checks in the sources of the coordinator and the console that the table is the whole truth.

use lote_api::routes;
use std::fs;
use std::path::Path;

/// The beginnings of the paths below `/lote` that are not in the table, because `lote_client` does
/// not call them and they have no access rule.
const EXCEPTIONS: [&str; 3] = [
    // Azure's protocol for managed identities.
    "/lote/identity/token",
    // The port at which members join, with a token of its own.
    "/lote/join",
    // The console's pages, for browsers.
    "/lote/ui",
];

/// The registrations whose path is not a literal: their file, argument and path.
const NAMED_PATHS: [(&str, &str, &str); 3] = [
    ("membership/join/server.rs", "PATH", "/lote/join"),
    ("console/src/lib.rs", "CATCH_ALL_ROUTE", "/lote/ui"),
    // It registers the table's routes.
    ("batch/route_access.rs", "path", ""),
];

/// The file names and texts of the product code.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pending = vec![root.join("src"), root.join("console/src")];
    let mut sources = Vec::new();
    while let Some(path) = pending.pop() {
        if path.ends_with("tests") || path.ends_with("tests.rs") {
            continue;
        }
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push((path.display().to_string(), fs::read_to_string(path).unwrap()));
        }
    }
    sources
}

/// The first argument of each call that begins with `call`.
fn first_arguments<'a>(source: &'a str, call: &'a str) -> impl Iterator<Item = &'a str> {
    source.split(call).skip(1).filter_map(|rest| rest.split([',', ')']).next()).map(str::trim)
}

/// The first arguments of the registrations that may add an unlisted path below `/lote`.
fn registered_outside_table<'a>(file: &str, source: &'a str) -> Vec<&'a str> {
    let is_allowed = |argument: &str| {
        let named = NAMED_PATHS.iter().find(|row| file.ends_with(row.0) && argument == row.1);
        let path = argument.strip_prefix('"').or(named.map(|row| row.2));
        path.is_some_and(|path| {
            !path.starts_with("/lote") || EXCEPTIONS.iter().any(|start| path.starts_with(*start))
        })
    };
    // A resource's own `route` takes a handler, and other types have a `route` without arguments.
    let is_path = |argument: &str| {
        !argument.is_empty() && argument != "route" && !argument.starts_with("web::")
    };

    [".page(", ".route(", "web::resource(", "web::scope("]
        .into_iter()
        .flat_map(|call| first_arguments(source, call))
        .filter(|argument| is_path(argument) && !is_allowed(argument))
        .collect()
}

#[test]
fn no_route_is_registered_outside_the_table() {
    for (file, source) in sources() {
        let found = registered_outside_table(&file, &source);
        assert!(found.is_empty(), "{file}: {found:?}; declare the route in `lote_api::routes`");
    }
}

#[test]
fn a_route_outside_the_table_is_found() {
    for (source, count) in [
        (r#"config.page(RouteAccess::Operator, Method::GET, "/lote/new", get)"#, 1),
        ("config.route(\n    \"/lote/new\",\n    web::get().to(get))", 1),
        ("config.service(web::resource(PATH).route(web::get().to(get)))", 1),
        (r#"config.route("/lote/ui/new", web::get().to(get))"#, 0),
        (r#"config.route("/healthz", web::get().to(get))"#, 0),
    ] {
        assert_eq!(registered_outside_table("new.rs", source).len(), count, "{source}");
    }
}

#[test]
fn every_route_of_the_table_has_one_handler() {
    let sources = sources();
    let served: Vec<&str> =
        sources.iter().flat_map(|(_, source)| first_arguments(source, ".serve(")).collect();

    for (name, _) in routes::ALL {
        let argument = format!("routes::{name}");
        assert_eq!(served.iter().filter(|served| **served == argument).count(), 1, "{name}");
    }
}
