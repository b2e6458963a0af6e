import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.IntStream;
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.io.DecoderFactory;

/** Changes a schema at random. If the compatibility check passes a change, Avro must read the values that were written. */
final class AvroChanges {
    private static final String[] TYPES = {"int", "long", "float", "double", "bytes", "string", "null"};

    private final Random random;
    private final AvroValues values;

    AvroChanges(Random random, AvroValues values) {
        this.random = random;
        this.values = values;
    }

    void check(List<ObjectNode> original) throws IOException {
        for (int round = 0; round < 10; round++) {
            List<ObjectNode> changed = original.stream().map(ObjectNode::deepCopy).toList();
            List<ObjectNode> types = new ArrayList<>();
            changed.forEach(document -> collect(document, types));
            change(types.get(random.nextInt(types.size())));
            try {
                AvroOracle.parse(changed);
            } catch (AvroRuntimeException | NumberFormatException invalid) {
                continue;
            }
            if (!changed.equals(original)) {
                compare(original, changed);
                compare(changed, original);
            }
        }
    }

    private static void collect(JsonNode type, List<ObjectNode> types) {
        if (type instanceof ObjectNode object) {
            types.add(object);
            object.path("fields").forEach(field -> collect(field.get("type"), types));
            collect(object.path("items"), types);
            collect(object.path("values"), types);
        } else {
            type.forEach(branch -> collect(branch, types));
        }
    }

    private void change(ObjectNode type) {
        if (type.has("name") && random.nextInt(5) == 0) {
            String name = type.get("name").asText();
            type.put("name", name + "2").putArray("aliases").add(random.nextBoolean() ? name : "Unused");
        } else if (type.get("fields") instanceof ArrayNode fields && !fields.isEmpty()) {
            changeFields(fields);
        } else if (type.get("symbols") instanceof ArrayNode symbols) {
            symbols.insert(0, random.nextBoolean() ? "NEW" : symbols.remove(2).asText());
        } else if (type.has("precision")) {
            type.put("scale", random.nextInt(2));
        } else if (type.has("size")) {
            type.put("size", type.get("size").asInt() + 1);
        } else if (type.has("logicalType")) {
            type.put("logicalType", random.nextBoolean() ? "timestamp-micros" : "unknown");
        } else {
            type.put(type.has("items") ? "items" : type.has("values") ? "values" : type.has("name") ? "doc" : "type", primitive());
        }
    }

    private void changeFields(ArrayNode fields) {
        int place = random.nextInt(fields.size());
        ObjectNode field = (ObjectNode) fields.get(place);
        JsonNode type = field.get("type");
        switch (random.nextInt(7)) {
            case 0 -> fields.remove(place);
            case 1 -> fields.add(fields.remove(place));
            case 2 -> fields.insertObject(place).put("name", "added").put("type", "int").put("default", 7);
            case 3 -> field.putArray("aliases").add(fields.get(0).get("name"));
            case 4 -> {
                (type instanceof ArrayNode union ? union : field.putArray("type").add(type)).insert(0, primitive());
                field.remove("default");
            }
            default -> field.put("type", primitive()).remove("default");
        }
    }

    private String primitive() {
        return TYPES[random.nextInt(TYPES.length)];
    }

    private void compare(List<ObjectNode> written, List<ObjectNode> read) throws IOException {
        if (!AvroOracle.ask("compare", List.of(AvroOracle.registered(written), AvroOracle.registered(read)).toString()).isEmpty()) {
            return;
        }
        Schema writer = AvroOracle.parse(written);
        Schema reader = AvroOracle.parse(read);
        String change = "the check passes reading " + written + " as " + read;
        for (int round = 0; round < 6; round++) {
            Object value = values.generate(writer, 0, false);
            // Avro checks a collection's length against the size of the reader's items, and so rejects some valid records
            // unless more bytes follow.
            byte[] bytes = HexFormat.of().parseHex(AvroOracle.write(writer, value, false) + "00".repeat(1024));
            Object result;
            try {
                result = new GenericDatumReader<>(writer, reader).read(null, DecoderFactory.get().binaryDecoder(bytes, null));
            } catch (IOException | RuntimeException unreadable) {
                throw new AssertionError(change + ", but Avro fails: " + unreadable, unreadable);
            }
            if (!isSame(writer, value, reader, result)) {
                throw new AssertionError(change + ", but Avro reads " + value + " as " + result);
            }
        }
    }

    /** Fields are matched by name, and a number may have been promoted. */
    private static boolean isSame(Schema writer, Object written, Schema reader, Object read) {
        Schema from = branch(writer, written);
        Schema to = branch(reader, read);
        if (written instanceof GenericRecord one && read instanceof GenericRecord other) {
            return to.getFields().stream().filter(field -> one.hasField(field.name())).allMatch(
                field -> isSame(from.getField(field.name()).schema(), one.get(field.name()), field.schema(), other.get(field.name())));
        }
        if (written instanceof List<?> one && read instanceof List<?> other) {
            return one.size() == other.size() && IntStream.range(0, one.size()).allMatch(
                place -> isSame(from.getElementType(), one.get(place), to.getElementType(), other.get(place)));
        }
        if (written instanceof Map<?, ?> one && read instanceof Map<?, ?> other) {
            return one.size() == other.size() && one.keySet().stream().allMatch(
                key -> isSame(from.getValueType(), one.get(key), to.getValueType(), other.get(key)));
        }
        JsonNode one = AvroValues.json(from, written, AvroValues.Form.DECODED);
        JsonNode other = AvroValues.json(to, read, AvroValues.Form.DECODED);
        if (!one.isNumber() || !other.isNumber()) {
            return one.equals(other);
        }
        return other.isFloat() ? one.floatValue() == other.floatValue()
            : other.isDouble() ? one.doubleValue() == other.doubleValue() : one.asText().equals(other.asText());
    }

    private static Schema branch(Schema schema, Object value) {
        return schema.isUnion() ? schema.getTypes().get(GenericData.get().resolveUnion(schema, value)) : schema;
    }
}
