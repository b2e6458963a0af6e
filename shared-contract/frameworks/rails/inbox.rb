# frozen_string_literal: true

# Applies each event once.
module Inbox
  RECEIVE = "SELECT countersign.receive('billing', $1, convert_to($2, 'UTF8'), $3, to_timestamp($4::bigint / 1000.0))"

  def self.handle(body, record_time)
    event = JSON.parse(body)
    connection = ApplicationRecord.connection

    committed = connection.transaction(requires_new: true) do
      receipt = connection.exec_query(RECEIVE, 'Inbox', [event['eventId'], body, event['tenantId'], record_time])
      yield event if receipt.rows.dig(0, 0)
      connection.exec_query('SELECT 1') # fails if the block has rescued an SQL error
      true
    end
    raise 'the handler rolled back its transaction' unless committed
  end
end
