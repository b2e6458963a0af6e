//! Django, Alembic and Flyway can install the schema with the output of `migrate --sql`, and the
//! commands in `docs/guides/development.md` work in new Django and Node.js projects.

use crate::app::TestApp;
use crate::runtime::dev::{Dev, assert_migrate_changes_nothing, count};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frameworks");

fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The `bin` directory of a virtual environment with Django and Alembic.
static PYTHON: LazyLock<PathBuf> = LazyLock::new(|| {
    let environment = checkout().join("target/frameworks");
    let _installing = testkit::lock(&environment.with_extension("lock"));
    let install = r#"[ -x "$0/bin/python" ] || python3 -m venv "$0"; "$0/bin/python" -m pip install --quiet -r requirements.txt"#;
    run(Command::new("sh").args(["-ec", install]).arg(&environment).current_dir(TOOLS));
    environment.join("bin")
});

/// The text between the first `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap();
    let (inside, _) = rest.split_once(end).unwrap();
    inside
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    // A failing driver quotes the whole script.
    let printed = String::from_utf8_lossy(&printed[..printed.len().min(8_000)]);
    assert!(output.status.success(), "{printed}");
}

/// A shell in the app's `project` directory, with the binary, the Python tools and the database at
/// hand.
fn shell(app: &TestApp, script: &str) -> Command {
    let project = app.path().join("project");
    fs::create_dir_all(&project).unwrap();
    let binary = Path::new(env!("CARGO_BIN_EXE_countersign")).parent().unwrap();
    let path =
        format!("{}:{}:{}", binary.display(), PYTHON.display(), std::env::var("PATH").unwrap());
    let url = url::Url::parse(&app.url).unwrap();

    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(project).envs([
        ("PATH", path.as_str()),
        ("DATABASE_URL", &app.url),
        ("PGHOST", url.host_str().unwrap()),
        ("PGPORT", &url.port().unwrap_or(5432).to_string()),
        ("PGUSER", url.username()),
        ("PGPASSWORD", url.password().unwrap_or_default()),
        ("PGDATABASE", &url.path()[1..]),
    ]);
    command
}

/// `tool` has the arguments of `migrate.sh`, which runs that migration tool on a new database. A
/// migration of its own then saves the session's `lock_timeout` in `after_countersign`.
async fn assert_migrates(tool: &str) {
    let app = TestApp::new().await;
    run(&mut shell(&app, &format!("'{TOOLS}/migrate.sh' {tool}")));
    assert_migrate_changes_nothing(&app);
    // A later migration of the application sees the default `lock_timeout`, so the script's setting
    // did not leak.
    assert_eq!(count(&app, "public.after_countersign WHERE lock_timeout = '0'").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn django_and_alembic_run_the_migration_script() {
    for tool in [
        "--packaged django",
        "--packaged alembic psycopg",
        "--packaged alembic psycopg2",
        "--packaged alembic asyncpg",
        "--packaged alembic-offline",
        "alembic psycopg",
    ] {
        assert_migrates(tool).await;
    }
}

/// The project has a migration file of each release. A release's database has applied the files up
/// to its own.
#[tokio::test(flavor = "multi_thread")]
async fn django_and_alembic_run_the_files_of_three_releases() {
    let databases = [None, Some("f728c0b8"), Some("74346a99"), Some("6105b3ce")];
    for tool in ["django", "alembic"] {
        for (applied, release) in databases.into_iter().enumerate() {
            let app = TestApp::new().await;
            let mut events = 0;
            if let Some(release) = release {
                testkit::postgres::execute(&app.url, &testkit::releases::dump(release)).await;
                events = count(&app, "countersign.outbox_event").await;
            }

            let project = |arguments: &str| {
                run(&mut shell(&app, &format!("'{TOOLS}/upgrade.sh' {tool} {arguments}")));
            };
            project(&format!("create {applied} 35 68 77"));

            // No file was left to apply, so the upgrade needs a new one.
            if applied == 3 {
                let preflight = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
                assert!(preflight.contains("add a new migration file"), "{preflight}");
                project("add");
            }

            assert_migrate_changes_nothing(&app);
            assert_eq!(count(&app, "countersign.outbox_event").await, events);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flyway_runs_the_migration_script() {
    assert_migrates("flyway").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_django_test_appends_to_its_test_database_and_locks_nothing() {
    let guide = fs::read_to_string(checkout().join("docs/guides/development.md")).unwrap();
    let (_, section) = guide.split_once("\n## Test databases\n").unwrap();

    // Create a Django project with the guide's set-up code and one test, and run that test.
    let setup = between(section, "```python\n", "```");
    let script = format!(
        r#"'{TOOLS}/migrate.sh' django
countersign init
cat >shop/tests.py <<'PYTHON'
{setup}
from django.test import TestCase
class Orders(TestCase):
    def test_appends(self):
        order = open("order.json").read()
        connection.cursor().execute("SELECT countersign.append('shop.order.placed', 'order-1', %s)", [order])
PYTHON
python manage.py test shop.tests.Orders.test_appends"#
    );

    let app = TestApp::new().await;
    run(&mut shell(&app, &script));
    assert_migrate_changes_nothing(&app);

    let lock = "project/messaging/contracts/contracts.lock";
    assert!(!app.path().join(lock).exists());

    // The contracts went to Django's test database, and not to this one.
    assert_eq!(count(&app, "countersign.outbox_contract").await, 0);
}

/// Creates a project with `setup_script`, and runs the commands of the guide's section in it.
async fn assert_guide_shows_an_event(section: &str, setup_script: &str) {
    let guide = fs::read_to_string(checkout().join("docs/guides/development.md")).unwrap();
    let (_, section) = guide.split_once(&format!("\n### {section}\n")).unwrap();
    let block = between(section, "```sh\n", "\n```");

    // A command continues on the next line while it has an open single quote.
    let mut commands: Vec<String> = Vec::new();
    for line in block.lines() {
        match commands.last_mut().filter(|last| last.matches('\'').count() % 2 == 1) {
            Some(unterminated) => unterminated.extend(["\n", line]),
            None => commands.push(line.to_owned()),
        }
    }
    assert!(commands.len() <= 5, "{commands:?}");

    let app = TestApp::new().await;
    run(&mut shell(&app, setup_script));

    let mut dev = None;
    for command in commands {
        // The binary is the one under test, and the project has its own virtual environment, if
        // any.
        let script = |command: &str| {
            let mut shell = shell(&app, &format!("PATH=$PWD/.venv/bin:$PATH\n{command}"));
            shell.env("COUNTERSIGN_SOURCE", checkout());
            shell
        };

        if command.starts_with("countersign dev") {
            dev = Some(Dev::spawn(script("exec countersign dev --port 0"), app.path()).await);
        } else if !command.starts_with("cargo install") {
            run(&mut script(&command));
        }
    }
    assert!(dev.unwrap().console_page().await.contains("order-1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_django_project_shows_its_first_event_after_five_commands() {
    let setup_script = format!(
        r#"python -m venv .venv && .venv/bin/pip install --quiet -c '{TOOLS}/requirements.txt' Django
           .venv/bin/django-admin startproject config .
           echo "DATABASES = {{'default': {{'ENGINE': 'django.db.backends.postgresql', 'NAME': '$PGDATABASE'}}}}" >>config/settings.py"#
    );
    assert_guide_shows_an_event("Django", &setup_script).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_project_shows_its_first_event_after_five_commands() {
    assert_guide_shows_an_event("Node.js", "npm init --yes && npm install pg@8.23.1").await;
}
