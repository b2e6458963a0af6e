//! Error codes that come from a broker.
//!
//! librdkafka passes them on unchanged, and a newer Kafka has codes that the bindings'
//! `rd_kafka_resp_err_t` lacks. Such a value is undefined behaviour in a Rust enum, so these
//! functions are declared again with an integer result.

use rdkafka::bindings::{
    rd_kafka_ConfigResource_t, rd_kafka_error_t, rd_kafka_event_t, rd_kafka_resp_err_t,
};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::ffi::c_int;

#[repr(transparent)]
pub(super) struct RawCode(c_int);

unsafe extern "C" {
    #[link_name = "rd_kafka_event_error"]
    pub(super) fn of_event(event: *mut rd_kafka_event_t) -> RawCode;

    /// A null `error` means success.
    #[link_name = "rd_kafka_error_code"]
    pub(super) fn of_error(error: *const rd_kafka_error_t) -> RawCode;

    #[link_name = "rd_kafka_ConfigResource_error"]
    pub(super) fn of_resource(resource: *const rd_kafka_ConfigResource_t) -> RawCode;
}

impl RawCode {
    /// `Ok` for the success code. A code that the bindings lack becomes `Code::Unknown`.
    pub(super) fn check(self) -> Result<(), Code> {
        rd_kafka_resp_err_t::try_from(self.0).map_or(Err(Code::Unknown), super::checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_without_a_variant_is_an_unknown_error() {
        let checked = [0, 3, i16::MAX.into()].map(|code| RawCode(code).check());
        let errors = [Code::UnknownTopicOrPartition, Code::Unknown];
        assert_eq!(checked, [Ok(()), Err(errors[0]), Err(errors[1])]);
    }
}
