package countersign;

import java.lang.System.Logger.Level;
import java.lang.annotation.Annotation;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import tools.jackson.core.JsonGenerator;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.SerializationConfig;
import tools.jackson.databind.SerializationContext;
import tools.jackson.databind.ValueSerializer;
import tools.jackson.databind.introspect.Annotated;
import tools.jackson.databind.introspect.BeanPropertyDefinition;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.module.SimpleModule;
import tools.jackson.databind.ser.ValueSerializerModifier;
import tools.jackson.databind.ser.bean.BeanSerializerBase;

/**
 * Makes Jackson 3 write Jackson 2's {@code JsonNode} as JSON instead of as a bean, and warns about the Jackson 2
 * annotations that it ignores. Classes are matched by name, because Jackson 2 may be absent.
 */
final class Jackson2 extends ValueSerializerModifier {
    private static final long serialVersionUID = 1;
    private static final String NODE = "com.fasterxml.jackson.databind.JsonNode";
    private static final String ANNOTATIONS = "com.fasterxml.jackson.databind.annotation.";
    private static final Set<String> FOR_READING = Set.of("JsonDeserialize", "JsonPOJOBuilder", "JsonValueInstantiator");
    private static final Set<String> WARNED_CLASSES = ConcurrentHashMap.newKeySet();

    private Jackson2() {}

    /** Uses a copy of the mapper with this modifier. A subclass is used as it is, because a copy could lose its overrides. */
    static Outbox.Serializer serializerOf(ObjectMapper mapper) {
        if (mapper == null || mapper.getClass() != JsonMapper.class && mapper.getClass() != ObjectMapper.class) {
            return payload -> mapper.writeValueAsString(payload);
        }
        var module = new SimpleModule("countersign").setSerializerModifier(new Jackson2());
        return mapper.rebuild().addModule(module).build()::writeValueAsString;
    }

    @Override
    public ValueSerializer<?> modifySerializer(
            SerializationConfig config, BeanDescription.Supplier bean, ValueSerializer<?> serializer) {
        // A node has another kind of serializer only if the application has registered one.
        boolean asBean = serializer instanceof BeanSerializerBase;
        if (asBean && Stream.<Class<?>>iterate(bean.getBeanClass(), Objects::nonNull, Class::getSuperclass)
                .anyMatch(type -> type.getName().equals(NODE))) {
            return new NodeSerializer();
        }
        warnOfIgnoredAnnotations(bean, asBean ? bean.get().findProperties() : List.of());
        PayloadWarnings.check(config, bean, serializer);
        return serializer;
    }

    private static void warnOfIgnoredAnnotations(BeanDescription.Supplier bean, List<BeanPropertyDefinition> properties) {
        var accessors = properties.stream().map(BeanPropertyDefinition::getAccessor).filter(Objects::nonNull);
        List<String> ignored = Stream.concat(Stream.of(bean.getClassInfo()), accessors)
                .flatMap(Jackson2::ignoredAnnotations).distinct().sorted().toList();
        if (!ignored.isEmpty() && WARNED_CLASSES.add(bean.getBeanClass().getName())) {
            System.getLogger("countersign").log(Level.WARNING, "the payload class " + bean.getBeanClass().getName()
                    + " has Jackson 2 annotations that Jackson 3 ignores: " + String.join(", ", ignored)
                    + ". Import them from tools.jackson.databind.annotation, or pass your Jackson 2 mapper's"
                    + " writeValueAsString to Outbox.serializer. Either can change the events' JSON");
        }
    }

    /** The element's Jackson 2 annotations that affect writing and have no Jackson 3 counterpart beside them. */
    private static Stream<String> ignoredAnnotations(Annotated element) {
        List<String> names = element.annotations().map(Annotation::annotationType).map(Class::getName).toList();
        return names.stream().filter(name -> name.startsWith(ANNOTATIONS)).map(name -> name.substring(ANNOTATIONS.length()))
                .filter(name -> !FOR_READING.contains(name) && !names.contains("tools.jackson.databind.annotation." + name))
                .map(name -> "@" + name);
    }

    private static final class NodeSerializer extends ValueSerializer<Object> {
        @Override
        public void serialize(Object node, JsonGenerator generator, SerializationContext context) {
            // Since Jackson 2.10, toString returns JSON. It is empty for a MissingNode, which Jackson 2 writes as null.
            String json = node.toString();
            generator.writeRawValue(json.isEmpty() ? "null" : json);
        }
    }
}
