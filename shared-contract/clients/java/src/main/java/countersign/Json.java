package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.joining;

import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/** Parses and hashes JSON independently of the application's mapper. */
final class Json {
    static final JsonMapper MAPPER =
            JsonMapper.builder().enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS).build();

    private Json() {}

    /** Numbers keep their digits. */
    static JsonNode parse(String text) {
        return MAPPER.readTree(text);
    }

    /** The identity of a schema, as shared-contract/golden/README.md specifies. Formatting does not change it. */
    static String sha256(JsonNode value) {
        return switch (value.getNodeType()) {
            case NULL -> hash("n");
            case BOOLEAN -> hash(value.booleanValue() ? "t" : "f");
            // The addition turns -0 into 0.
            case NUMBER -> hash(ByteBuffer.allocate(9).put((byte) 'd')
                    .putDouble(Double.parseDouble(value.numberValue().toString()) + 0.0).array());
            case STRING -> hash("s" + value.stringValue());
            case ARRAY -> hash("a" + value.valueStream().map(Json::sha256).collect(joining()));
            case OBJECT -> hash("o" + value.propertyStream()
                    .map(member -> hash("s" + member.getKey()) + sha256(member.getValue()))
                    .sorted().collect(joining()));
            default -> throw new IllegalArgumentException("not a JSON value");
        };
    }

    /** The SHA-256 of the text in UTF-8, in hexadecimal. */
    static String hash(String text) {
        return hash(text.getBytes(UTF_8));
    }

    private static String hash(byte[] bytes) {
        try {
            return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(bytes));
        } catch (NoSuchAlgorithmException error) {
            throw new IllegalStateException(error);
        }
    }
}
