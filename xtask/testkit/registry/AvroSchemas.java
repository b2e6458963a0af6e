import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;

/** Generates the documents of one Avro schema: its references, and then its root. Avro may reject the result. */
final class AvroSchemas {
    private static final JsonNodeFactory JSON = JsonNodeFactory.instance;
    private static final String[] NAMES = {"record", "array", "map", "enum", "fixed", "union", "error", "type", "Order", "Long", "_", "a1"};
    private static final String[] NAMESPACES = {"", "", "shop", "shop.v1", "record"};
    private static final String[] FIELDS = {"type", "name", "fields", "items", "default", "null", "int", "properties", "_", "a"};
    private static final String[] PRIMITIVES = {"null", "boolean", "int", "long", "float", "double", "bytes", "string"};
    private static final String[] LOGICAL = {
        "int date", "int time-millis", "long time-micros", "long timestamp-millis", "long timestamp-micros", "long timestamp-nanos",
        "long local-timestamp-millis", "long local-timestamp-micros", "long local-timestamp-nanos", "string uuid",
        "long unknown", "int timestamp-millis", "string decimal"
    };

    final List<ObjectNode> documents = new ArrayList<>();
    /** Each field's definition, by its record's full name and its own. */
    final Map<String, ObjectNode> fields = new HashMap<>();

    private final Random random;
    private final List<String> defined = new ArrayList<>();
    private final List<String> complete = new ArrayList<>();

    AvroSchemas(Random random) {
        this.random = random;
        for (int references = random.nextInt(3); references > 0; references--) {
            documents.add(named(pick("record", "enum", "fixed"), "", 2));
        }
        documents.add(named("record", "", 0));
    }

    private String pick(String... choices) {
        return choices[random.nextInt(choices.length)];
    }

    /** A record may refer to itself only if {@code mayRecurse}, so that it has finite values. */
    private JsonNode type(String namespace, int depth, boolean mayRecurse, boolean inUnion) {
        switch (random.nextInt(depth > 3 ? 5 : inUnion ? 9 : 11)) {
            case 0, 1:
                return random.nextInt(4) > 0 ? JSON.textNode(pick(PRIMITIVES)) : JSON.objectNode().put("type", pick(PRIMITIVES));
            case 2:
                String[] logical = pick(LOGICAL).split(" ");
                return JSON.objectNode().put("type", logical[0]).put("logicalType", logical[1]);
            case 3:
                return decimal(JSON.objectNode().put("type", "bytes"), 40);
            case 4:
                List<String> names = mayRecurse ? defined : complete;
                String name = names.isEmpty() ? "string" : names.get(random.nextInt(names.size()));
                boolean isLocal = name.startsWith(namespace + ".") && name.lastIndexOf('.') == namespace.length();
                return JSON.textNode(isLocal && random.nextBoolean() ? name.substring(namespace.length() + 1) : name);
            case 5:
                return JSON.objectNode().put("type", "array").set("items", type(namespace, depth + 1, true, false));
            case 6:
                return JSON.objectNode().put("type", "map").set("values", type(namespace, depth + 1, true, false));
            case 7, 8:
                return named(pick("record", "record", "enum", "fixed"), namespace, depth + 1);
            default:
                ArrayNode union = JSON.arrayNode();
                boolean isOptional = random.nextBoolean();
                for (int branches = 1 + random.nextInt(3); branches > 0; branches--) {
                    union.add(type(namespace, depth + 1, isOptional, true));
                }
                return isOptional ? union.insert(random.nextInt(union.size() + 1), "null") : union;
        }
    }

    /** Kafka Connect writes negative scales, which Avro's own parser ignores. */
    private ObjectNode decimal(ObjectNode type, int digits) {
        int precision = 1 + random.nextInt(digits);
        type.put("logicalType", "decimal").put("precision", precision);
        return switch (random.nextInt(6)) {
            case 0 -> type;
            case 1 -> type.put("scale", -1 - random.nextInt(3));
            default -> type.put("scale", random.nextInt(precision + 1));
        };
    }

    private ObjectNode named(String kind, String outer, int depth) {
        int form = random.nextInt(3);
        String namespace = form == 0 ? outer : pick(NAMESPACES);
        String prefix = namespace.isEmpty() ? "" : namespace + ".";
        String name = pick(NAMES);
        while (defined.contains(prefix + name)) {
            name += "x";
        }
        defined.add(prefix + name);
        ObjectNode type = JSON.objectNode().put("type", kind).put("name", name);
        if (form == 1 && !namespace.isEmpty()) {
            type.put("name", prefix + name).put("namespace", "ignored");
        } else if (form > 0) {
            type.put("namespace", namespace);
        }
        if (kind.equals("enum")) {
            type.putArray("symbols").add("null").add(pick("A", "true", "_")).add("B");
        } else if (kind.equals("fixed")) {
            int size = random.nextInt(17);
            type.put("size", size);
            if (size > 0 && random.nextBoolean()) {
                decimal(type, 2 * size);
            }
        } else {
            ArrayNode all = type.putArray("fields");
            for (int count = random.nextInt(6); count > 0; count--) {
                String field = pick(FIELDS);
                if (!fields.containsKey(prefix + name + " " + field)) {
                    ObjectNode definition = all.addObject().put("name", field);
                    fields.put(prefix + name + " " + field, definition);
                    definition.set("type", type(namespace, depth, false, false));
                }
            }
        }
        complete.add(prefix + name);
        return type;
    }
}
