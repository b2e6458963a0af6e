package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.joining;

import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.time.Duration;
import java.time.Instant;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

/** Creates and verifies the signatures of <a href="https://www.standardwebhooks.com">Standard Webhooks</a>. */
final class WebhookSignature {
    private static final Duration TOLERANCE = Duration.ofMinutes(5);

    private final List<byte[]> keys;

    /** Each line of a subscription's secret is a key. */
    WebhookSignature(String secret) {
        List<String> lines = (secret == null ? "" : secret).lines().map(String::strip).filter(line -> !line.isEmpty())
                .map(line -> line.replaceFirst("^whsec_", "")).toList();
        if (lines.isEmpty() || !lines.stream().allMatch(line -> line.matches("[A-Za-z0-9+/]{32,86}={0,2}") && line.length() % 4 == 0)) {
            throw new IllegalArgumentException("the secret must be 24 to 64 bytes in base64, with or without the prefix whsec_");
        }
        keys = lines.stream().map(Base64.getDecoder()::decode).toList();
    }

    /** The header {@code webhook-signature}. */
    String sign(String id, String timestamp, byte[] body) {
        return signatures(id, timestamp, body).collect(joining(" "));
    }

    /** Why the request is not authentic, or null if it is. The text never quotes the request. */
    String problem(Map<String, String> headers, byte[] body) {
        String id = headers.get("webhook-id");
        String timestamp = headers.get("webhook-timestamp");
        String given = headers.get("webhook-signature");
        if (id == null || timestamp == null || given == null) {
            return "the request lacks the header webhook-id, webhook-timestamp or webhook-signature";
        }

        Long seconds = RequestHeaders.positive(timestamp, 18);
        if (seconds == null || Math.abs(Instant.now().getEpochSecond() - seconds) > TOLERANCE.toSeconds()) {
            return "webhook-timestamp is not within five minutes of this server's time; check both clocks";
        }

        boolean isSigned = signatures(id, timestamp, body).anyMatch(expected -> Stream.of(given.split(" "))
                .anyMatch(signature -> MessageDigest.isEqual(expected.getBytes(UTF_8), signature.getBytes(UTF_8))));
        return isSigned ? null : "the signature does not match; use the subscription's secret, and pass the body as it was received";
    }

    private Stream<String> signatures(String id, String timestamp, byte[] body) {
        return keys.stream().map(key -> {
            try {
                Mac mac = Mac.getInstance("HmacSHA256");
                mac.init(new SecretKeySpec(key, mac.getAlgorithm()));
                mac.update((id + "." + timestamp + ".").getBytes(UTF_8));
                return "v1," + Base64.getEncoder().encodeToString(mac.doFinal(body));
            } catch (GeneralSecurityException error) {
                throw new IllegalStateException("this JVM cannot compute HMAC-SHA256", error);
            }
        });
    }
}
