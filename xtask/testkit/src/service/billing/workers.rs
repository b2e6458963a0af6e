//! Lets the webhook receiver's script answer as a *worker*, which claims its events through SQL
//! instead of receiving them over HTTP. One scenario can then test both kinds of delivery.

use super::Billing;
use crate::service::app::TestApp;
use crate::tcp_proxy::TcpProxy;
use crate::wait::pass;
use serde_json::{Map, Value};
use sqlx::{Connection as _, PgConnection};
use std::time::Duration;

const CONCURRENT_WORKERS: usize = 4;
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// The starts of the settings that only a webhook may have.
const WEBHOOK_KEYS: [&str; 2] = ["secret = ", "allow-http = "];
/// Claims one offered event of any type (`*`). It serves every subscription that has workers,
/// because a test may rename the subscription.
const CLAIM: &str = "SELECT token::text, headers, body \
                       FROM (SELECT consumer_id FROM countersign.inbox_subscription \
                              WHERE worker_contracts IS NOT NULL ORDER BY random() LIMIT 1) AS chosen, \
                            countersign.claim_requests(consumer_id, ARRAY['*'], 1)";

impl Billing {
    /// Changes the profile's subscription to `delivery = "worker"`, and starts the workers. They
    /// reach the database through the returned proxy.
    pub async fn switch_to_workers(&self, app: &TestApp) -> TcpProxy {
        let path = app.path().join("countersign.toml");
        let profile = std::fs::read_to_string(&path).unwrap();
        let (before, table) = profile.split_once("[subscriptions.billing]").unwrap();
        let url = table.lines().find(|line| line.starts_with("url = ")).unwrap();
        let table = table.replacen(url, "delivery = \"worker\"", 1);
        let kept =
            table.lines().filter(|line| !WEBHOOK_KEYS.iter().any(|key| line.starts_with(key)));
        let table = Vec::from_iter(kept).join("\n");
        std::fs::write(path, format!("{before}[subscriptions.billing]{table}\n")).unwrap();

        let mut url = url::Url::parse(&app.url).unwrap();
        let proxy = TcpProxy::to(url.socket_addrs(|| None).unwrap()[0]).await;
        url.set_port(Some(proxy.address.port())).unwrap();

        for _ in 0..CONCURRENT_WORKERS {
            let (billing, url) = (self.clone(), url.to_string());
            tokio::spawn(async move {
                while billing.work(&url).await.is_err() {
                    pass(Duration::from_millis(100)).await;
                }
            });
        }
        proxy
    }

    /// Answers requests until a statement fails.
    async fn work(&self, url: &str) -> sqlx::Result<()> {
        let mut database = promptly(PgConnection::connect(url)).await?;
        loop {
            let claim = sqlx::query_as::<_, (String, String, Vec<u8>)>(CLAIM);
            let Some((token, headers, body)) =
                promptly(claim.fetch_optional(&mut database)).await?
            else {
                pass(Duration::from_millis(20)).await;
                continue;
            };

            let status = self.handle(serde_json::from_slice(&body).unwrap(), &metadata(&headers));
            let Self(_, is_withholding) = self;
            drop(is_withholding.subscribe().wait_for(|stalled| !stalled).await);

            // As for a webhook, a 4xx status is a permanent failure, and any other is retried.
            // The second argument of `fail_request` says whether the failure is permanent.
            let outcome = match status {
                200 => {
                    "SELECT countersign.start_request($1::uuid), countersign.finish_request($1::uuid)"
                }
                400..500 => "SELECT countersign.fail_request($1::uuid, true, 'billing body')",
                _ => "SELECT countersign.fail_request($1::uuid, false, 'billing body')",
            };
            promptly(sqlx::query(outcome).bind(token).execute(&mut database)).await?;
        }
    }
}

/// Fails a call on a connection that has gone silent.
async fn promptly<T>(call: impl Future<Output = sqlx::Result<T>>) -> sqlx::Result<T> {
    let result = tokio::time::timeout(CALL_DEADLINE, call).await;
    result.unwrap_or_else(|elapsed| Err(std::io::Error::from(elapsed).into()))
}

/// The trace and metadata headers, or null if there are none.
fn metadata(headers: &str) -> Value {
    let mut headers: Map<String, Value> = serde_json::from_str(headers).unwrap();
    headers.retain(|name, _| is_metadata(name));
    if headers.is_empty() { Value::Null } else { headers.into() }
}

pub(super) fn is_metadata(header: &str) -> bool {
    let is_of_the_attempt = ["countersign-attempt", "countersign-record-time"].contains(&header);
    (header.starts_with("countersign-") && !is_of_the_attempt) || header.starts_with("trace")
}
