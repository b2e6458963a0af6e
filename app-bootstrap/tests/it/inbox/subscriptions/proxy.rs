//! Forwarded record headers with `_` or `.` in their names reach the Python client intact, through
//! nginx and gunicorn with their default settings.

use crate::inbox::external::Reader;
use crate::wire::consumers::wait_for_offset;
use serde_json::{Value, json};
use std::fs;
use std::process::Command;
use testkit::server::Program;

/// A WSGI receiver that saves the value that the client finds for each header in `NAMES`.
const APPLICATION: &str = r#"
import json
from countersign import RecordMetadata

def application(environ, start_response):
    environ["wsgi.input"].read()
    headers = {name[5:].replace("_", "-"): value for name, value in environ.items() if name.startswith("HTTP_")}
    metadata = RecordMetadata.from_webhook(headers)
    with open("found.json", "w") as file:
        json.dump([metadata.header(name) for name in NAMES], file)
    start_response("204 No Content", [])
    return []
"#;

#[tokio::test(flavor = "multi_thread")]
async fn headers_with_underscores_and_dots_survive_nginx_and_gunicorn() {
    // The first four could be confused once a proxy or the escaping has changed their punctuation.
    let names = ["tenant_id", "tenant-id", "tenant.id", "tenant-5fid", "__TypeId__", "app.version"];
    let reader = Reader::new(&format!("id = 'offset'\nforward-headers = {names:?}")).await;
    let (app, [nginx_port, gunicorn_port]) = (&reader.app, testkit::ports::reserve());
    let shell = |script: String| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(app.path());
        shell
    };
    let client = testkit::root().join("shared-contract/clients/python");
    let install = "python3 -m pip install --quiet --target packages gunicorn==27.0.1 jsonschema-rs psycopg psycopg-binary";
    assert!(shell(install.to_owned()).status().unwrap().success());

    fs::write(app.path().join("app.py"), APPLICATION.replace("NAMES", &format!("{names:?}")))
        .unwrap();
    let mut gunicorn =
        shell(format!("exec python3 -B -m gunicorn --bind 127.0.0.1:{gunicorn_port} app"));
    gunicorn.env("PYTHONPATH", format!("packages:{}", client.display()));
    let _gunicorn = Program::listening(&mut gunicorn, gunicorn_port);

    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {name};"))
        .concat();
    let settings = format!(
        "daemon off; pid nginx.pid; error_log stderr; events {{}} http {{ access_log off; {folders}
         server {{ listen 127.0.0.1:{nginx_port}; location / {{ proxy_pass http://127.0.0.1:{gunicorn_port}; }} }} }}"
    );
    fs::write(app.path().join("nginx.conf"), settings).unwrap();
    let _nginx =
        Program::listening(&mut shell("exec nginx -p . -c nginx.conf".to_owned()), nginx_port);

    // Point the subscription at nginx, and comment out its former URL.
    app.edit("\nurl = ", &format!("\nurl = 'http://127.0.0.1:{nginx_port}/' # "));

    // Each header's value is its own name.
    reader.send(b"k", Some(b"{}"), &names.map(|name| (name, name))).await;
    let _serving = app.serve();
    wait_for_offset(app, 1).await;
    let found: Value =
        serde_json::from_slice(&fs::read(app.path().join("found.json")).unwrap()).unwrap();
    assert_eq!(found, json!(names));
}
