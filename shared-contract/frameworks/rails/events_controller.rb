# frozen_string_literal: true

# Receives a subscription's events.
class EventsController < ActionController::API
  PERMANENT = /\A(22|23|CS020|CS021)/

  def create
    body = request.raw_post
    return head :unauthorized unless Webhook.authentic?(request.headers, body)

    Inbox.handle(body, request.headers['countersign-record-time']) { |event| Billing.apply(event) }
    head :no_content
  rescue ActiveRecord::StatementInvalid => e
    sqlstate = e.cause.try(:result)&.error_field(PG::PG_DIAG_SQLSTATE)
    raise unless PERMANENT.match?(sqlstate)

    logger.warn("rejected #{request.headers['webhook-id']}: #{sqlstate}")
    head :unprocessable_entity
  end
end
