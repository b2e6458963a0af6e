package countersign;

import java.math.BigDecimal;
import java.math.BigInteger;
import java.util.Map;
import java.util.OptionalInt;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import tools.jackson.core.JsonParser;
import tools.jackson.core.JsonToken;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.DeserializationConfig;
import tools.jackson.databind.DeserializationContext;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ValueDeserializer;
import tools.jackson.databind.deser.ValueDeserializerModifier;
import tools.jackson.databind.deser.std.DelegatingDeserializer;
import tools.jackson.databind.ext.jdk8.OptionalIntDeserializer;
import tools.jackson.databind.ext.jdk8.OptionalLongDeserializer;
import tools.jackson.databind.module.SimpleDeserializers;
import tools.jackson.databind.module.SimpleModule;
import tools.jackson.databind.node.BigIntegerNode;
import tools.jackson.databind.type.ArrayType;

/** Makes the integer types read 3.0 and 1e3, which JSON Schema calls integers, and reject 1.5. Jackson does one or the other. */
final class WholeNumbers extends ValueDeserializerModifier {
    private static final long serialVersionUID = 1;
    /** Jackson's limit for a number without an exponent. */
    private static final int MAX_DIGITS = 1000;
    private static final Set<Class<?>> TYPES = Set.of(byte.class, short.class, int.class, long.class, Byte.class, Short.class,
            Integer.class, Long.class, byte[].class, short[].class, int[].class, long[].class, BigInteger.class, AtomicInteger.class,
            AtomicLong.class);

    private WholeNumbers() {}

    /** Jackson applies no modifier to the two optional types. */
    static SimpleModule module() {
        return new SimpleModule("countersign-integers").setDeserializerModifier(new WholeNumbers())
                .setDeserializers(new SimpleDeserializers(Map.of(
                        OptionalInt.class, new Reader(new OptionalIntDeserializer()),
                        OptionalLong.class, new Reader(new OptionalLongDeserializer()))));
    }

    @Override
    public ValueDeserializer<?> modifyDeserializer(
            DeserializationConfig config, BeanDescription.Supplier bean, ValueDeserializer<?> deserializer) {
        // The application may have registered a deserializer for the class.
        boolean isStandard = deserializer.getClass().getName().startsWith("tools.jackson.databind.");
        return isStandard && TYPES.contains(bean.getBeanClass()) ? new Reader(deserializer) : deserializer;
    }

    @Override
    public ValueDeserializer<?> modifyArrayDeserializer(
            DeserializationConfig config, ArrayType type, BeanDescription.Supplier bean, ValueDeserializer<?> deserializer) {
        return modifyDeserializer(config, bean, deserializer);
    }

    private static final class Reader extends DelegatingDeserializer {
        Reader(ValueDeserializer<?> standard) {
            super(standard);
        }

        @Override
        protected ValueDeserializer<?> newDelegatingInstance(ValueDeserializer<?> standard) {
            return new Reader(standard);
        }

        @Override
        public Object deserialize(JsonParser parser, DeserializationContext context) {
            if (!parser.hasToken(JsonToken.VALUE_NUMBER_FLOAT) && !parser.hasToken(JsonToken.START_ARRAY)) {
                return super.deserialize(parser, context);
            }

            try (JsonParser whole = context.treeAsTokens(toIntegers(context.readTree(parser), context))) {
                whole.nextToken();
                return super.deserialize(whole, context);
            }
        }

        private JsonNode toIntegers(JsonNode node, DeserializationContext context) {
            if (node.isArray()) {
                return context.getNodeFactory().arrayNode().addAll(node.valueStream().map(item -> toIntegers(item, context)).toList());
            }
            if (!node.isFloatingPointNumber()) {
                return node;
            }

            BigDecimal number = node.decimalValue().stripTrailingZeros();
            return number.scale() > 0 || number.scale() < -MAX_DIGITS ? context.reportInputMismatch(this, "expected an integer")
                    : new BigIntegerNode(number.toBigInteger());
        }
    }
}
