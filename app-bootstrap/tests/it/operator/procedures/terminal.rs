//! Lets a test follow a page of `runbooks/` as an operator would: it splits a section into steps,
//! and runs their code blocks in a shell that has the runbook's variables.

use crate::app::{LIMIT, TestApp, eventually};
use crate::history::verify::use_least_privilege;
use std::collections::BTreeMap;
use std::process::{Command, Output};

/// The shell has no terminal, and continues after a failed line as an interactive one does.
const PRELUDE: &str = r#"exec < /dev/null
countersign() { "$0" "$@"; }
kafka-topics.sh() { java -XX:TieredStopAtLevel=1 -cp "$COUNTERSIGN_TEST_KAFKA_CLASSPATH" org.apache.kafka.tools.TopicCommand "$@"; }
kafka-consumer-groups.sh() { java -XX:TieredStopAtLevel=1 -cp "$COUNTERSIGN_TEST_KAFKA_CLASSPATH" org.apache.kafka.tools.consumer.group.ConsumerGroupCommand "$@"; }
"#;

/// A code block, with the text between it and the previous one.
pub(super) struct Step {
    pub(super) text: String,
    pub(super) block: String,
}

/// The steps under a second-level heading of a runbook.
pub(super) fn steps(page: &str, heading: &str) -> Vec<Step> {
    let page = std::fs::read_to_string(format!("../runbooks/{page}")).unwrap();
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).unwrap();
    let section = rest.split("\n## ").next().unwrap();

    // Splitting at the fences gives prose and code in turn.
    let parts: Vec<_> = section.split("```").collect();
    let (pairs, _closing_prose) = parts.as_chunks();
    let step = |[text, block]: &[&str; 2]| {
        let (_language, code) = block.split_once('\n').unwrap();
        Step { text: text.replace('\n', " "), block: code.to_owned() }
    };
    pairs.iter().map(step).collect()
}

pub(super) struct Terminal<'s> {
    app: &'s TestApp,
    variables: BTreeMap<&'static str, String>,
}

impl<'s> Terminal<'s> {
    /// Also gives the profile a relay's and an operator's user with only the documented roles.
    pub(super) async fn open(app: &'s TestApp) -> Self {
        use_least_privilege(app).await;
        let (_, server) = app.url.split_once('@').unwrap();
        let relay = format!("postgres://{}_relay:test@{server}", app.topic);
        let variables = [
            ("DATABASE_URL", relay.as_str()),
            ("OWNER_URL", &app.url),
            ("KAFKA", &app.brokers),
            ("INCIDENT", "INC-1"),
            ("CHANGE", "CHG-1"),
            ("APPROVAL", "CHG-2"),
        ];
        let variables = variables.map(|(name, value)| (name, value.to_owned())).into();
        Self { app, variables }
    }

    pub(super) fn set(&mut self, name: &'static str, value: &str) {
        self.variables.insert(name, value.to_owned());
    }

    /// Runs a whole block, for the app's topic on a single broker.
    pub(super) fn paste(&self, block: &str) -> Output {
        let block = block
            .replace("shop.events", &self.app.topic)
            .replace("--replication-factor 3", "--replication-factor 1")
            .replace("min.insync.replicas=2", "min.insync.replicas=1");

        let mut shell = Command::new("bash");
        shell
            .args(["-c", &format!("{PRELUDE}{block}")])
            .arg(testkit::built("countersign"))
            .current_dir(self.app.path())
            .envs(&self.variables);

        let output = testkit::wait::output(LIMIT, &mut shell);
        println!("$ {block}\n{output:?}");
        output
    }

    /// Runs a block that must end with this exit code, and returns its standard output.
    #[track_caller]
    pub(super) fn assert_exit(&self, code: i32, block: &str) -> String {
        let output = self.paste(block);
        assert_eq!(output.status.code(), Some(code), "{block}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Repeats each of the page's last checks until it passes.
    pub(super) async fn verify_recovery(&self, page: &str) {
        let checks = steps(page, "Verify recovery").remove(0).block;
        assert!(checks.contains("countersign status"));
        for line in checks.lines() {
            eventually(line, async || self.paste(line).status.success().then_some(())).await;
        }
    }
}
