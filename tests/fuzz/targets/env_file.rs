//! `.env` files: parsed variables can be written out and parse again to the same values.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_client::text_encoding;
use lote_fuzz::bounded;
use lote_jobs::submit::options::env_file;

fuzz_target!(|data: &[u8]| {
    let here = |name: &str| (name == "HOME").then(|| "/home/ann".to_owned());
    let read = |data: &[u8]| env_file::parse(&text_encoding::decode(data)?, here);
    let Ok(found) = bounded(data.len(), || read(data)) else { return };
    let mut written = String::new();
    for (name, value) in &found {
        let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\r', r"\r");
        // Escape `${` by writing its `$` as the default value of a variable that cannot exist,
        // because its name is a newline.
        written += &format!("'{name}'=\"{}\" # a remark\n", value.replace("${", "${\n:-$}{"));
    }
    assert_eq!(read(written.as_bytes()).expect(&written), found, "{written}");
});
