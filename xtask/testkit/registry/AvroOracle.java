import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.BinaryDecoder;
import org.apache.avro.io.BinaryEncoder;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;

/**
 * Usage: AvroOracle FIRST_SEED SCHEMAS
 *
 * <p>Compares Countersign's Avro codec with Apache Avro in both directions. The test {@code tests::differential} of
 * {@code outbound-schema-registry} starts this program, and answers its requests.
 */
final class AvroOracle {
    private static final BufferedReader ANSWERS = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    private static final PrintStream REQUESTS = new PrintStream(System.out, true, StandardCharsets.UTF_8);

    private AvroOracle() {}

    public static void main(String[] arguments) throws IOException {
        int failures = 0;
        for (long seed = Long.parseLong(arguments[0]), left = Long.parseLong(arguments[1]); left > 0; seed++) {
            // Consecutive seeds would give similar first choices.
            Random random = new Random(seed * 0x9E3779B97F4A7C15L);
            AvroSchemas generated = new AvroSchemas(random);
            AvroValues values = new AvroValues(random);
            Schema schema;
            try {
                schema = withDefaults(generated, values, random);
                values.generate(schema, 0, false);
            } catch (AvroRuntimeException | IllegalArgumentException invalid) {
                continue;
            }
            try {
                compare(generated.documents, schema, values);
                new AvroChanges(random, values).check(generated.documents);
                left--;
            } catch (AssertionError failure) {
                // Countersign refuses a name that Avro's parsers resolve differently.
                if (failure.getMessage().contains(" is ambiguous")) {
                    continue;
                }
                left--;
                failures++;
                System.err.printf("seed %d: %s%n  %s%n", seed, failure.getMessage(), generated.documents);
            }
        }
        System.exit(Math.min(failures, 1));
    }

    private static Schema withDefaults(AvroSchemas generated, AvroValues values, Random random) {
        Schema.Parser parser = new Schema.Parser();
        generated.documents.forEach(document -> parser.parse(document.toString()));
        for (Schema type : parser.getTypes().values()) {
            for (Schema.Field field : type.getType() == Schema.Type.RECORD ? type.getFields() : List.<Schema.Field>of()) {
                if (random.nextInt(3) == 0) {
                    JsonNode value = AvroValues.json(field.schema(), values.generate(field.schema(), 3, true), AvroValues.Form.DEFAULT);
                    generated.fields.get(type.getFullName() + " " + field.name()).set("default", value);
                }
            }
        }
        return parse(generated.documents);
    }

    static Schema parse(List<ObjectNode> documents) {
        Schema.Parser parser = new Schema.Parser();
        return documents.stream().map(document -> parser.parse(document.toString())).toList().get(documents.size() - 1);
    }

    static ObjectNode registered(List<ObjectNode> documents) {
        ObjectNode registered = AvroValues.JSON.createObjectNode().put("schemaType", "AVRO");
        registered.put("schema", documents.get(documents.size() - 1).toString());
        ArrayNode references = registered.putArray("references");
        for (ObjectNode document : documents.subList(0, documents.size() - 1)) {
            references.addObject().put("name", document.get("name").asText()).put("schema", document.toString()).putArray("imports");
        }
        return registered;
    }

    private static void compare(List<ObjectNode> documents, Schema schema, AvroValues values) throws IOException {
        ask("compile", registered(documents).toString());
        for (int round = 0; round < 6; round++) {
            Object value = values.generate(schema, 0, false);
            JsonNode expected = AvroValues.json(schema, value, AvroValues.Form.DECODED);
            expect(expected, AvroValues.JSON.readTree(ask("decode", write(schema, value, round % 2 == 1))));

            String payload = AvroValues.json(schema, value, AvroValues.Form.PAYLOAD).toString();
            BinaryDecoder bytes = DecoderFactory.get().binaryDecoder(HexFormat.of().parseHex(ask("encode", payload)), null);
            try {
                expect(expected, AvroValues.json(schema, new GenericDatumReader<>(schema).read(null, bytes), AvroValues.Form.DECODED));
            } catch (IOException | RuntimeException unreadable) {
                throw new AssertionError("Avro cannot read the encoding of " + payload + ": " + unreadable, unreadable);
            }
            if (!bytes.isEnd()) {
                throw new AssertionError("the encoding of " + payload + " has trailing bytes");
            }
        }
    }

    /** The blocking encoder gives arrays and maps negative counts, followed by their sizes. */
    static String write(Schema schema, Object value, boolean inBlocks) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        EncoderFactory factory = new EncoderFactory().configureBlockSize(64);
        BinaryEncoder encoder = inBlocks ? factory.blockingBinaryEncoder(bytes, null) : factory.binaryEncoder(bytes, null);
        new GenericDatumWriter<>(schema).write(value, encoder);
        encoder.flush();
        return HexFormat.of().formatHex(bytes.toByteArray());
    }

    private static void expect(JsonNode expected, JsonNode actual) {
        if (!expected.equals((one, other) -> isSame(one, other) ? 0 : 1, actual)) {
            throw new AssertionError("expected " + expected + ", but got " + actual);
        }
    }

    private static boolean isSame(JsonNode expected, JsonNode actual) {
        if (!expected.isNumber() || !actual.isNumber()) {
            return expected.equals(actual);
        }
        return expected.isFloat() ? Float.compare(expected.floatValue(), actual.floatValue()) == 0
            : expected.isDouble() ? Double.compare(expected.doubleValue(), actual.doubleValue()) == 0
            : expected.asText().equals(actual.asText());
    }

    static String ask(String action, String input) throws IOException {
        REQUESTS.println(AvroValues.JSON.writeValueAsString(Map.of(action, input)));
        JsonNode answer = AvroValues.JSON.readTree(ANSWERS.readLine());
        if (answer.has("Err")) {
            throw new AssertionError("cannot " + action + " " + input + ": " + answer.get("Err"));
        }
        return answer.get("Ok").asText();
    }
}
