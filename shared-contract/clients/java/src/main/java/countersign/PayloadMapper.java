package countersign;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.JavaType;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.SerializationConfig;
import tools.jackson.databind.ValueSerializer;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.module.SimpleModule;
import tools.jackson.databind.ser.BeanPropertyWriter;
import tools.jackson.databind.ser.ValueSerializerModifier;
import tools.jackson.databind.ser.bean.BeanSerializerBase;
import tools.jackson.databind.ser.std.ToEmptyObjectSerializer;
import tools.jackson.databind.ser.std.ToStringSerializer;
import tools.jackson.databind.type.CollectionType;
import tools.jackson.databind.type.MapType;

/** Adapts the application's Jackson 3 mapper, so that it fails on a value that it would write wrongly. */
final class PayloadMapper extends ValueSerializerModifier {
    private static final long serialVersionUID = 1;

    private final transient Contract contract;

    private PayloadMapper(Contract contract) {
        this.contract = contract;
    }

    /** Each contract gets a copy of the mapper, because its schema decides whether a Kotlin class's names are right. */
    static Function<Contract, Outbox.Serializer> serializersOf(ObjectMapper mapper) {
        if (mapper == null || overridesWriting(mapper)) {
            return contract -> payload -> mapper.writeValueAsString(payload);
        }

        Map<Contract, ObjectMapper> copies = new ConcurrentHashMap<>();
        return contract -> copies.computeIfAbsent(contract, first -> mapper.rebuild()
                .addModule(new SimpleModule("countersign").setSerializerModifier(new PayloadMapper(contract)))
                .build())::writeValueAsString;
    }

    /** A copy would lose the override. */
    private static boolean overridesWriting(ObjectMapper mapper) {
        try {
            return !mapper.getClass().getMethod("writeValueAsString", Object.class).getDeclaringClass().isAssignableFrom(JsonMapper.class);
        } catch (NoSuchMethodException impossible) {
            throw new IllegalStateException(impossible);
        }
    }

    @Override
    public List<BeanPropertyWriter> changeProperties(SerializationConfig config, BeanDescription.Supplier bean, List<BeanPropertyWriter> written) {
        written.addAll(FluentField.of(config, bean.get(), written, new SchemaView(contract.document)));
        return written;
    }

    @Override
    public ValueSerializer<?> modifySerializer(SerializationConfig config, BeanDescription.Supplier bean, ValueSerializer<?> serializer) {
        // The application may have registered a serializer for the class.
        if (!serializer.getClass().getName().startsWith("tools.jackson.databind.ser.") || serializer instanceof ToStringSerializer) {
            return serializer;
        }
        if (Jackson2.isNode(bean.getBeanClass())) {
            return new Jackson2.NodeSerializer();
        }

        boolean asBean = serializer instanceof BeanSerializerBase || serializer instanceof ToEmptyObjectSerializer;
        return unless(Jackson2.ignoredAnnotations(config, bean.get(), asBean)
                .or(() -> asBean ? LostProperties.of(config, bean.get(), contract) : Optional.empty()), serializer);
    }

    @Override
    public ValueSerializer<?> modifyCollectionSerializer(
            SerializationConfig config, CollectionType type, BeanDescription.Supplier bean, ValueSerializer<?> serializer) {
        return unless(Jackson2.ignoredClassAnnotations(config, bean), serializer);
    }

    @Override
    public ValueSerializer<?> modifyMapSerializer(
            SerializationConfig config, MapType type, BeanDescription.Supplier bean, ValueSerializer<?> serializer) {
        return unless(Jackson2.ignoredClassAnnotations(config, bean), serializer);
    }

    @Override
    public ValueSerializer<?> modifyKeySerializer(
            SerializationConfig config, JavaType type, BeanDescription.Supplier bean, ValueSerializer<?> serializer) {
        return unless(Jackson2.ignoredKeySerializer(config, bean), serializer);
    }

    private static ValueSerializer<?> unless(Optional<Unwritable> problem, ValueSerializer<?> serializer) {
        return problem.isPresent() ? problem.get() : serializer;
    }
}
