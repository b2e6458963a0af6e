//! The filters and counts that the lists of held and retrying records share.

use crate::schema::query_parameters;
use application_core::operator::ports::records;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Selects a page of records. A record must match every filter that is present. Unknown parameters are ignored.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct RecordQuery {
    /// Only records of this subscription.
    #[schema(max_length = 128)]
    pub subscription: Option<String>,
    /// Only records of this contract, without its version.
    #[schema(max_length = 1000)]
    pub contract: Option<String>,
    /// Only records with this cause: a failure class or, for records in backoff, a status such as `HTTP_500`.
    #[schema(max_length = 32)]
    pub failure: Option<String>,
    /// Only the record with this id.
    #[schema(max_length = 1000)]
    pub record: Option<String>,
    /// The `next_cursor` of the previous page.
    #[schema(pattern = "^[0-9]{1,18}-[0-9]{1,18}$")]
    pub cursor: Option<String>,
    /// The maximum number of records. It is clamped to between 1 and 1,000, and the default is 1,000.
    #[serde(deserialize_with = "clamped")]
    #[schema(value_type = Option<i64>)]
    pub limit: Option<u32>,
}

fn clamped<'de, D: serde::Deserializer<'de>>(limit: D) -> Result<Option<u32>, D::Error> {
    Ok(Option::<i64>::deserialize(limit)?.map(|limit| limit.clamp(1, 1_000) as u32))
}

query_parameters!(RecordQuery);

/// The numbers of matching records on all pages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecordCounts {
    /// All of them.
    pub total: u64,
    /// Held ones that an operator has retried already.
    pub released: u64,
    /// By subscription.
    pub subscriptions: BTreeMap<String, u64>,
    /// By contract, for the 100 most frequent.
    pub contracts: BTreeMap<String, u64>,
    /// By cause.
    pub failures: BTreeMap<String, u64>,
}

impl RecordCounts {
    /// Each filter's name, with the counts for its values.
    pub fn by_filter(&self) -> [(&'static str, &BTreeMap<String, u64>); 3] {
        [
            ("subscription", &self.subscriptions),
            ("contract", &self.contracts),
            ("failure", &self.failures),
        ]
    }
}

impl From<records::RecordCounts> for RecordCounts {
    fn from(counts: records::RecordCounts) -> Self {
        Self {
            total: counts.total,
            released: counts.released,
            subscriptions: counts.subscriptions,
            contracts: counts.contracts,
            failures: counts.failures,
        }
    }
}
