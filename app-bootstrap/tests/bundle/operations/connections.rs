//! While it runs NATS operations, `serve` must pick up new credentials and server addresses without
//! a restart, even after the old ones have stopped working. Its readiness shows whether it is
//! connected, and it logs rejected credentials once. `operation start` picks up a renewed
//! credentials file when it reconnects.

use super::{INPUT, Serve, Site, get};
use crate::bundle;
use crate::issuer::Issuer;
use crate::server::{Nats, VERSIONS, until};
use serde_json::json;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Ready,
    Unready,
}

#[test]
fn serve_follows_new_credentials_servers_and_databases_while_the_old_ones_are_dead() {
    let (site, [port]) = (Site::new(&[]), testkit::ports::reserve());
    site.provision();
    let write = |name: &str, text: &str| {
        let file = site.plant.folder().with_file_name(name);
        testkit::replace_file(&file, text);
        file.display().to_string()
    };

    let (runtime, name) =
        (tokio::runtime::Runtime::new().unwrap(), testkit::unique_name("executor"));
    let admin = testkit::postgres::url(&testkit::postgres::server(), &name);
    let execute = |sql: String| runtime.block_on(testkit::postgres::execute(&admin, &sql));
    let url = |password: &str| testkit::postgres::with_login(&admin, &name, password);
    runtime.block_on(testkit::postgres::create_migrated(&name));
    execute(format!("CREATE ROLE {name} LOGIN PASSWORD 'first' IN ROLE countersign_executor"));

    let database = write("database", &url("first"));
    let configure = |server: &Nats, login: &str| {
        let text = format!(
            "environment = 'development'\nmetrics.listen = '127.0.0.1:{port}'\n[nats]\nbundle = 'plant'\n\
             servers = ['{}']\ngroups.day.peers = ['ada', 'bob', 'cyd']\ndatabase = 'secret://file{database}'\n{login}",
            server.url()
        );
        write("countersign.toml", &text);
    };

    let becomes = |readiness: Readiness| {
        let is_ready = readiness == Readiness::Ready;
        until("the readiness changes", || {
            get(port, "/livez")?;
            (get(port, "/readyz").is_some() == is_ready).then_some(())
        })
    };

    let key = nkeys::KeyPair::new_user();
    let users = json!([{"user": "ops", "password": "current"}, {"nkey": key.public_key()}]);
    let [first, second] = [(); 2]
        .map(|()| Nats::configured(VERSIONS[1], &format!("authorization {{ users: {users} }}")));
    for server in [&first, &second] {
        let url = server.url().replace("//", "//ops:current@");
        let arguments = ["provision", "plant", "--apply", "--value=peer=ada", "--server", &url];
        assert_eq!(bundle(&site.plant, &arguments).code, Some(0));
    }

    let password = write("password", "revoked");
    configure(&first, &format!("user = 'ops'\npassword = 'secret://file{password}'"));
    let log = std::fs::File::create(site.plant.folder().with_file_name("log")).unwrap();
    testkit::require_qualification();
    let mut serve = site.command(&["serve"]);
    serve.env("COUNTERSIGN_TEST_MAX_INTERVAL_MS", "300").env_remove("RUST_LOG");

    let _serve = Serve(serve.stderr(log).spawn().unwrap());
    becomes(Readiness::Unready);
    write("password", "current");
    becomes(Readiness::Ready);

    drop(first);
    becomes(Readiness::Unready);
    write("user.nk", &nkeys::KeyPair::new_user().seed().unwrap());
    configure(&second, "nkey-file = 'user.nk'");
    site.wait_for_log("stay in use: cannot connect to the NATS server: the login to NATS failed");
    write("user.nk", &key.seed().unwrap());
    becomes(Readiness::Ready);

    execute(format!("ALTER ROLE {name} PASSWORD 'second'"));
    execute(format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{name}'"
    ));
    becomes(Readiness::Unready);
    write("database", &url("second"));
    becomes(Readiness::Ready);

    drop(second);
    configure(&site.nats, "");
    let start = ["start", "inspect", "--key", "a", "--input", INPUT, "--no-wait"];
    let id = site.json(0, &start)["id"].clone();
    for peer in ["ada", "bob"] {
        let answer = json!({"op": id, "branch": peer, "attempt": 1, "peer": peer, "fence": 1, "approved": true});
        site.nats.request(&format!("crew.{peer}.answer"), &answer.to_string());
    }
    site.wait_for_log("operation decided");
}

#[test]
fn serve_explains_rejected_credentials() {
    let mut site = Site::new(&[]);
    site.nats = Nats::configured(VERSIONS[1], "authorization { user: ops, password: hunter2 }");
    site.configure("");
    let _serve = site.spawn(&["serve"]);
    let log = site.wait_for_log("authorization violation). Check the user and password");
    assert_eq!(log.matches("authorization violation").count(), 1, "{log}");
}

/// The server closes the connection when the JWT expires, and the results arrive after that.
#[test]
fn start_reconnects_with_a_renewed_credentials_file() {
    let mut site = Site::new(&[
        ["P", "deadlineMs: 1800000", "deadlineMs: 60000"],
        ["P", "recoveryGraceMs: 600000", "recoveryGraceMs: 1000"],
    ]);
    let issuer = Issuer::new();
    site.nats = Nats::configured(VERSIONS[1], &issuer.server_config());
    site.configure("credentials-file = 'planner.creds'");

    let lasting = site.plant.folder().with_file_name("lasting.creds");
    testkit::replace_file(&lasting, issuer.credentials(None));
    let url = site.nats.url();
    let provision = ["provision", "plant", "--apply", "--value=peer=ada", "--server", &url];
    let login = ["--credentials", "lasting.creds"];
    assert_eq!(bundle(&site.plant, &[&provision[..], &login].concat()).code, Some(0));

    let file = lasting.with_file_name("planner.creds");
    let expiry = time::OffsetDateTime::now_utc().unix_timestamp() + 20;
    testkit::replace_file(&file, issuer.credentials(Some(expiry)));
    let mut start = site.spawn(&["operation", "start", "inspect", "--key=a", "--input", INPUT]);
    let log = site.wait_for_log("waiting for op");
    let id = log.split_once("waiting for ").unwrap().1.lines().next().unwrap();

    site.wait_for_log("disconnected from NATS");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let options = async_nats::ConnectOptions::with_credentials_file(&lasting).await.unwrap();
        let client = options.connect(&url).await.unwrap();
        for peer in ["ada", "bob"] {
            let answer = json!({"op": id, "branch": peer, "attempt": 1, "peer": peer, "fence": 1, "approved": true});
            client.request(format!("crew.{peer}.answer"), answer.to_string().into()).await.unwrap();
        }
    });
    testkit::replace_file(&file, issuer.credentials(None));

    assert_eq!(start.0.wait().unwrap().code(), Some(0));
}
