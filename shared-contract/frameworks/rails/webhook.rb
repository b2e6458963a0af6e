# frozen_string_literal: true

# Verifies Standard Webhooks signatures.
module Webhook
  KEY = Base64.strict_decode64(ENV.fetch('WEBHOOK_SECRET').delete_prefix('whsec_'))
  TOLERANCE_SECONDS = 300

  def self.authentic?(headers, body)
    timestamp = headers['webhook-timestamp']
    return false if (Time.now.to_i - timestamp.to_i).abs > TOLERANCE_SECONDS

    digest = OpenSSL::HMAC.digest('SHA256', KEY, "#{headers['webhook-id']}.#{timestamp}.".b + body.b)
    expected = "v1,#{Base64.strict_encode64(digest)}"
    signatures = headers['webhook-signature'].to_s.split
    signatures.any? { |given| ActiveSupport::SecurityUtils.secure_compare(given, expected) }
  end
end
