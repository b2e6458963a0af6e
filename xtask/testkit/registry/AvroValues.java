import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalTime;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.UUID;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericFixed;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.util.Utf8;

/** Generates Avro's generic values, and writes them as the JSON that the schema registry guide describes. */
final class AvroValues {
    /** A payload omits the fields that have their default. A default has the form of Avro's specification. */
    enum Form { PAYLOAD, DECODED, DEFAULT }

    static final ObjectMapper JSON = new ObjectMapper();
    private static final String[] TEXTS = {"", "a", "null", "\"\\/", "\n\t\u007f", "é", "\uffff", "😀", "1"};
    private static final double[] NUMBERS = {0, -0.0, 0.1, -1, 1e21, Float.MAX_VALUE, Float.MIN_VALUE, 16_777_217};

    private final Random random;

    AvroValues(Random random) {
        this.random = random;
    }

    /** A default takes the first branch of each union. Returns a finite value unless that branch is recursive. */
    Object generate(Schema schema, int depth, boolean isDefault) {
        int size = depth > 4 ? 0 : random.nextInt(4);
        switch (schema.getType()) {
            case RECORD:
                if (depth > 30) {
                    throw new IllegalArgumentException("the value is recursive");
                }
                GenericRecord record = new GenericData.Record(schema);
                for (Schema.Field field : schema.getFields()) {
                    boolean isOmitted = field.hasDefaultValue() && random.nextBoolean();
                    record.put(field.pos(), isOmitted ? GenericData.get().getDefaultValue(field) : generate(field.schema(), depth + 1, isDefault));
                }
                return record;
            case ARRAY:
                List<Object> items = new ArrayList<>();
                while (items.size() < size) {
                    items.add(generate(schema.getElementType(), depth + 1, isDefault));
                }
                return items;
            case MAP:
                Map<Utf8, Object> entries = new TreeMap<>();
                while (entries.size() < size) {
                    entries.put(new Utf8(TEXTS[random.nextInt(TEXTS.length)]), generate(schema.getValueType(), depth + 1, isDefault));
                }
                return entries;
            case UNION:
                List<Schema> branches = schema.getTypes();
                if (!isDefault && depth > 4 && schema.isNullable()) {
                    return null;
                }
                return generate(branches.get(isDefault ? 0 : random.nextInt(branches.size())), depth, isDefault);
            default:
                return scalar(schema);
        }
    }

    private Object scalar(Schema schema) {
        double number = NUMBERS[random.nextInt(NUMBERS.length)];
        return switch (schema.getType()) {
            case BOOLEAN -> random.nextBoolean();
            case INT -> (int) integer(schema, Integer.MIN_VALUE, Integer.MAX_VALUE);
            case LONG -> integer(schema, Long.MIN_VALUE, Long.MAX_VALUE);
            case FLOAT -> random.nextBoolean() ? (float) number : Math.scalb(random.nextFloat(), random.nextInt(250) - 125);
            case DOUBLE -> random.nextBoolean() ? number : Math.scalb(random.nextDouble(), random.nextInt(2040) - 1020);
            case STRING -> logical(schema).isEmpty() ? TEXTS[random.nextInt(TEXTS.length)] : new UUID(random.nextLong(), random.nextLong()).toString();
            case BYTES -> ByteBuffer.wrap(bytes(schema, 0));
            case FIXED -> new GenericData.Fixed(schema, bytes(schema, schema.getFixedSize()));
            case ENUM -> new GenericData.EnumSymbol(schema, schema.getEnumSymbols().get(random.nextInt(3)));
            default -> null;
        };
    }

    private long integer(Schema schema, long min, long max) {
        String logical = logical(schema);
        if (!logical.isEmpty()) {
            boolean isTime = logical.startsWith("time-");
            boolean isNanos = logical.endsWith("nanos");
            Instant first = Instant.parse(isTime ? "1970-01-01T00:00:00Z" : isNanos ? "1678-01-01T00:00:00Z" : "0000-01-01T00:00:00Z");
            Instant end = Instant.parse(isTime ? "1970-01-02T00:00:00Z" : isNanos ? "2262-01-01T00:00:00Z" : "+10000-01-01T00:00:00Z");
            long perDay = ChronoUnit.DAYS.getDuration().dividedBy(unit(logical).getDuration());
            min = ChronoUnit.DAYS.between(Instant.EPOCH, first) * perDay;
            max = ChronoUnit.DAYS.between(Instant.EPOCH, end) * perDay - 1;
        }
        long[] choices = {min, max, 0, Math.max(min, -1), 64, random.nextLong(min, max), random.nextLong(min, max) / 1000};
        return choices[random.nextInt(choices.length)];
    }

    private byte[] bytes(Schema schema, int fixedSize) {
        if (logical(schema).isEmpty()) {
            byte[] bytes = new byte[schema.getType() == Schema.Type.FIXED ? fixedSize : random.nextInt(5)];
            random.nextBytes(bytes);
            return bytes;
        }
        BigInteger end = BigInteger.TEN.pow((Integer) schema.getObjectProp("precision"));
        BigInteger[] choices = {BigInteger.ZERO, end.subtract(BigInteger.ONE), BigInteger.valueOf(128), new BigInteger(140, random)};
        BigInteger unscaled = choices[random.nextInt(choices.length)].mod(end).multiply(BigInteger.valueOf(random.nextBoolean() ? 1 : -1));
        byte[] shortest = unscaled.toByteArray();
        byte[] padded = new byte[Math.max(fixedSize, shortest.length)];
        Arrays.fill(padded, (byte) (unscaled.signum() < 0 ? -1 : 0));
        System.arraycopy(shortest, 0, padded, padded.length - shortest.length, shortest.length);
        return padded;
    }

    /** The logical type that Avro recognizes, or a decimal with a negative scale; otherwise the empty text. */
    private static String logical(Schema schema) {
        if (schema.getObjectProp("scale") instanceof Integer scale && scale < 0) {
            return "decimal";
        }
        return schema.getLogicalType() == null ? "" : schema.getLogicalType().getName();
    }

    private static ChronoUnit unit(String logical) {
        return logical.equals("date") ? ChronoUnit.DAYS : ChronoUnit.valueOf(logical.replaceAll(".*-", "").toUpperCase(java.util.Locale.ROOT));
    }

    static JsonNode json(Schema schema, Object value, Form form) {
        ObjectNode object = JSON.createObjectNode();
        switch (schema.getType()) {
            case RECORD:
                for (Schema.Field field : schema.getFields()) {
                    Object member = ((GenericRecord) value).get(field.pos());
                    if (form != Form.PAYLOAD || !field.hasDefaultValue() || member != GenericData.get().getDefaultValue(field)) {
                        object.set(field.name(), json(field.schema(), member, form));
                    }
                }
                return object;
            case ARRAY:
                ArrayNode items = JSON.createArrayNode();
                ((List<?>) value).forEach(item -> items.add(json(schema.getElementType(), item, form)));
                return items;
            case MAP:
                ((Map<?, ?>) value).forEach((key, item) -> object.set(key.toString(), json(schema.getValueType(), item, form)));
                return object;
            case UNION:
                Schema branch = schema.getTypes().get(GenericData.get().resolveUnion(schema, value));
                boolean isTagged = schema.getTypes().stream().map(AvroValues::jsonType).distinct().count() < schema.getTypes().size();
                JsonNode inner = json(branch, value, form);
                return isTagged && value != null && form != Form.DEFAULT ? object.set(branch.getFullName(), inner) : inner;
            case BYTES, FIXED:
                byte[] bytes = value instanceof GenericFixed fixed ? fixed.bytes() : remaining((ByteBuffer) value);
                int scale = schema.getObjectProp("scale") instanceof Integer given ? given : 0;
                return object.textNode(form == Form.DEFAULT ? new String(bytes, StandardCharsets.ISO_8859_1)
                    : logical(schema).isEmpty() ? Base64.getEncoder().encodeToString(bytes)
                    : new BigDecimal(new BigInteger(bytes), scale).toPlainString());
            case STRING, ENUM:
                return object.textNode(value.toString());
            case FLOAT:
                return object.numberNode((Float) value);
            default:
                boolean isTime = form != Form.DEFAULT && !logical(schema).isEmpty();
                return isTime ? object.textNode(time(logical(schema), ((Number) value).longValue())) : JSON.valueToTree(value);
        }
    }

    private static byte[] remaining(ByteBuffer buffer) {
        byte[] bytes = new byte[buffer.remaining()];
        buffer.duplicate().get(bytes);
        return bytes;
    }

    private static String time(String logical, long count) {
        Instant instant = Instant.EPOCH.plus(count, unit(logical));
        String date = LocalDate.ofInstant(instant, ZoneOffset.UTC).toString();
        String time = DateTimeFormatter.ISO_LOCAL_TIME.format(LocalTime.ofInstant(instant, ZoneOffset.UTC));
        return logical.equals("date") ? date : logical.startsWith("time-") ? time : date + "T" + time + (logical.startsWith("local") ? "" : "Z");
    }

    private static String jsonType(Schema schema) {
        return !logical(schema).isEmpty() ? "string" : switch (schema.getType()) {
            case INT, LONG, FLOAT, DOUBLE -> "number";
            case BYTES, FIXED, ENUM -> "string";
            case MAP, RECORD -> "object";
            default -> schema.getType().getName();
        };
    }
}
