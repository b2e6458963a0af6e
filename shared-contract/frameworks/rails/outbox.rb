# frozen_string_literal: true

# Appends events in the current transaction.
module Outbox
  APPEND = 'SELECT countersign.append($1::text, $2::text, $3::text)'

  def self.append(contract, aggregate_id, payload)
    connection = ApplicationRecord.connection
    raise 'append the event in the transaction that writes its row' unless connection.transaction_open?

    connection.exec_query(APPEND, 'Outbox', [contract, aggregate_id.to_s, payload.to_json]).rows.dig(0, 0)
  end
end
