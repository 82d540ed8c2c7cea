//! The field with which the forms attach application packages.

use super::{FormValues, TextField};
use crate::PageRequest;
use lote_api::file_storage::applications::parse_reference;
use lote_types::model::PackageReference;
use maud::Markup;

pub const FIELD: &str = "apps";

pub fn field(request: &PageRequest, values: &FormValues) -> Markup {
    let mut choices = Vec::new();
    request.console.api.engine.read(|cluster| {
        for record in cluster.applications(request.visitor.caller.account) {
            if record.default_version.is_some() {
                choices.push(record.id.to_string());
            }
            for package in &record.packages {
                choices.push(format!("{}:{}", record.id, package.version));
            }
        }
    });

    let field = TextField {
        name: FIELD,
        label: "Applications",
        hint: "NAME or NAME:VERSION, separated by commas; tasks find the application blender in \
               $AZ_BATCH_APP_PACKAGE_blender",
        choices: &choices,
        ..TextField::default()
    };
    field.render(values)
}

pub fn parse(values: &mut FormValues) -> Vec<PackageReference> {
    let names = values.get(FIELD).split(',').map(str::trim).filter(|name| !name.is_empty());
    let packages: Result<_, String> = names.map(parse_reference).collect();
    packages.map_err(|reason| values.add_error(FIELD, reason)).unwrap_or_default()
}

pub fn fill(values: &mut FormValues, packages: &[PackageReference]) {
    let names: Vec<String> = packages.iter().map(ToString::to_string).collect();
    values.set(FIELD, names.join(", "));
}
