//! The NATS guides must work as printed. These tests run their code blocks: the sample contracts of
//! `bundle init`, a credit check for order 7, and the Python worker that answers it.

use crate::authoring::succeeded;
use crate::operations::Serve;
use crate::server::{Nats, VERSIONS, until};
use crate::{CommandOutput, capture};
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use std::fs::{read_to_string, write};
use std::process::Command;

/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

const NATS_PY: &str = "nats-py==2.17.0";

/// Runs the guide's worker with a job that is logged, and takes longer than `ack_wait`.
const SLOW_WORKER: &str = "
import asyncio, worker
async def slow(order):
    with open('jobs', 'a') as jobs:
        jobs.write(order['orderId'])
    await asyncio.sleep(5)
    return True
worker.check_credit = slow
asyncio.run(worker.main())
";

/// A fenced code block in `docs/components`.
#[derive(Clone, Copy)]
struct GuideBlock {
    page: &'static str,
    /// Its position among the page's code blocks.
    index: usize,
}

const SETUP_COMMANDS: GuideBlock = GuideBlock { page: "nats-operations.md", index: 0 };
const PROFILE: GuideBlock = GuideBlock { page: "nats-operations.md", index: 1 };
const START_COMMAND: GuideBlock = GuideBlock { page: "nats-operations.md", index: 2 };
const WORKER_SCRIPT: GuideBlock = GuideBlock { page: "nats-workers.md", index: 0 };

/// A folder and a NATS server, set up as the guides describe. The stream `CREDIT` has the requests,
/// which the worker reads as the consumer `billing-eu`, and `VERDICTS` has its answers.
struct Starter {
    folder: tempfile::TempDir,
    nats: Nats,
}

impl Starter {
    fn new() -> Self {
        let this =
            Self { folder: tempfile::tempdir().unwrap(), nats: Nats::start(NEWEST_SERVER, 1) };
        succeeded(this.shell(&this.guide_block(SETUP_COMMANDS)));
        for (file, block) in [("countersign.toml", PROFILE), ("worker.py", WORKER_SCRIPT)] {
            write(this.folder.path().join(file), this.guide_block(block)).unwrap();
        }
        this
    }

    /// The block's text, with the URL of this test's server.
    fn guide_block(&self, GuideBlock { page, index }: GuideBlock) -> String {
        let guide = read_to_string(format!("../docs/components/{page}")).unwrap();
        // Prose and code alternate between the fences, and a block's first line is its language.
        let (_, block) = guide.split("```").nth(2 * index + 1).unwrap().split_once('\n').unwrap();
        block.replace("nats://127.0.0.1:4222", &self.nats.url())
    }

    fn shell(&self, script: &str) -> CommandOutput {
        let script = format!("countersign() {{ \"$0\" \"$@\"; }}\n{script}");
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script, env!("CARGO_BIN_EXE_countersign")]);
        capture(shell.current_dir(&self.folder).env_remove("COUNTERSIGN_PROFILE"))
    }

    /// Starts Python with the NATS client, which is installed on first use.
    fn python(&self, arguments: &[&str]) -> Serve {
        let packages = testkit::root().join("target/services/downloads").join(NATS_PY);
        let _installing = testkit::lock(&packages.join("lock"));
        if !packages.join("nats").exists() {
            let install = ["-m", "pip", "install", "--quiet", NATS_PY, "--target"];
            succeeded(capture(Command::new("python3").args(install).arg(&packages)));
        }
        let mut python = Command::new("python3");
        python.args(arguments).env("PYTHONPATH", packages);
        Serve(python.current_dir(&self.folder).spawn().unwrap())
    }

    /// Runs the guide's `operation start`, which must succeed.
    fn check_credit(&self) {
        let out = succeeded(self.shell(&self.guide_block(START_COMMAND)));
        assert!(out.contains(": SUCCEEDED, 1 of 1 succeeded"), "{out}");
    }

    fn api(&self, call: &str) -> Value {
        self.nats.answer(call, &json!({}))
    }

    /// Waits until the worker has finished every request, and returns the number of deliveries.
    fn deliveries(&self) -> Value {
        until("the requests are acknowledged", || {
            let info = self.api("CONSUMER.INFO.CREDIT.billing-eu");
            (info["num_pending"] == 0 && info["num_ack_pending"] == 0)
                .then(|| info["delivered"]["consumer_seq"].clone())
        })
    }
}

/// The sample contracts keep results in a separate stream, so a full request stream cannot block
/// the worker's answer.
#[test]
fn the_guides_operation_succeeds_although_its_request_fills_the_stream() {
    let starter = Starter::new();
    assert_eq!(starter.shell("countersign bundle check contracts").err, "");
    let mut config = starter.api("STREAM.INFO.CREDIT")["config"].clone();
    config["max_msgs"] = 1.into();
    assert_eq!(starter.nats.answer("STREAM.UPDATE.CREDIT", &config)["config"]["max_msgs"], 1);
    let _worker = starter.python(&["worker.py"]);
    starter.check_credit();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guides_worker_does_a_slow_job_once_and_drops_an_expired_one() {
    let starter = Starter::new();
    let mut config = starter.api("CONSUMER.INFO.CREDIT.billing-eu")["config"].clone();
    // 3 seconds in nanoseconds, which is shorter than the slow worker's job.
    config["ack_wait"] = 3_000_000_000_u64.into();
    let update = json!({"stream_name": "CREDIT", "config": config});
    let updated = starter.nats.answer("CONSUMER.CREATE.CREDIT.billing-eu", &update);
    assert_eq!(updated["config"]["ack_wait"], config["ack_wait"]);

    let client = async_nats::connect(starter.nats.url()).await.unwrap();
    let mut requests = client.subscribe("credit.eu.check").await.unwrap();
    // A round trip shows that the server has processed the subscription.
    client.request("$JS.API.INFO", "".into()).await.unwrap();
    let worker = starter.python(&["-c", SLOW_WORKER]);
    starter.check_credit();
    assert_eq!(starter.deliveries(), 1);

    // A restarted worker gets the request three more times: unchanged, as a second attempt, and as
    // another operation whose deadline has passed.
    drop(worker);
    let _restarted = starter.python(&["-c", SLOW_WORKER]);
    let repeat: Value = serde_json::from_slice(&requests.next().await.unwrap().payload).unwrap();
    let (mut retry, mut expired) = (repeat.clone(), repeat.clone());
    (retry["attempt"], retry["fence"]) = (2.into(), 2.into());
    (expired["op"], expired["deadlineMs"]) = ("another".into(), 1.into());

    for (id, request) in [("repeat", repeat), ("retry", retry), ("expired", expired)] {
        let mut headers = async_nats::HeaderMap::new();
        headers.insert("Nats-Msg-Id", id);
        client
            .request_with_headers("credit.eu.check", headers, request.to_string().into())
            .await
            .unwrap();
    }

    until("the requests are delivered", || {
        (starter.deliveries().as_u64() >= Some(4)).then_some(())
    });

    // The job ran once. The original, the repeat and the retry were answered, and the expired
    // request was not.
    assert_eq!(read_to_string(starter.folder.path().join("jobs")).unwrap(), "7");
    assert_eq!(starter.api("STREAM.INFO.VERDICTS")["state"]["messages"], 3);
}
