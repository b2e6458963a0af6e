package countersign;

import java.lang.annotation.Annotation;
import java.lang.reflect.Method;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Stream;
import tools.jackson.core.JsonGenerator;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.SerializationConfig;
import tools.jackson.databind.SerializationContext;
import tools.jackson.databind.ValueSerializer;
import tools.jackson.databind.cfg.MapperConfig;
import tools.jackson.databind.introspect.Annotated;
import tools.jackson.databind.introspect.BeanPropertyDefinition;

/**
 * Writes Jackson 2's {@code JsonNode} as JSON instead of as a bean, and finds the Jackson 2 annotations that Jackson 3
 * ignores. Classes are matched by name, because Jackson 2 may be absent.
 */
final class Jackson2 {
    private static final String NODE = "com.fasterxml.jackson.databind.JsonNode";
    private static final String ANNOTATIONS = "com.fasterxml.jackson.databind.annotation";
    private static final Set<String> FOR_READING = Set.of("JsonDeserialize", "JsonPOJOBuilder", "JsonValueInstantiator");
    private static final Set<String> FOR_WRITING = Set.of("JsonSerialize", "JsonAppend");
    private static final String REMEDY = "import the annotations from tools.jackson.databind.annotation, or pass your"
            + " Jackson 2 mapper's writeValueAsString to Outbox.serializer";

    private Jackson2() {}

    static boolean isNode(Class<?> type) {
        return Stream.<Class<?>>iterate(type, Objects::nonNull, Class::getSuperclass).anyMatch(one -> one.getName().equals(NODE));
    }

    /** Looks at the class and at every member that Jackson 2 would write. */
    static Optional<Unwritable> ignoredAnnotations(SerializationConfig config, BeanDescription bean, boolean asBean) {
        Stream<Annotated> elements = Stream.of(bean.getClassInfo(), asBean ? bean.findAnyGetter() : bean.findJsonValueAccessor());
        if (asBean) {
            // An accessor also has the annotations of its property's field and constructor parameter.
            Stream<Annotated> accessors = bean.findProperties().stream().map(BeanPropertyDefinition::getAccessor);
            elements = Stream.of(elements, accessors, LostProperties.unwrittenFields(bean)).flatMap(part -> part);
        }
        return ignoredIn(config, bean.getBeanClass(), elements.filter(Objects::nonNull));
    }

    static Optional<Unwritable> ignoredClassAnnotations(SerializationConfig config, BeanDescription.Supplier bean) {
        return ignoredIn(config, bean.getBeanClass(), Stream.of(bean.getClassInfo()));
    }

    static Optional<Unwritable> ignoredKeySerializer(SerializationConfig config, BeanDescription.Supplier bean) {
        boolean hasOne = bean.getClassInfo().annotations().filter(Jackson2::affectsWriting)
                .flatMap(Jackson2::settings).anyMatch(setting -> setting.name.equals("keyUsing"));
        return hasOne ? ignoredClassAnnotations(config, bean) : Optional.empty();
    }

    private static Optional<Unwritable> ignoredIn(SerializationConfig config, Class<?> type, Stream<Annotated> elements) {
        List<String> ignored = ignoredNames(config, type, elements, Jackson2::affectsWriting);
        return ignored.isEmpty() ? Optional.empty() : Optional.of(
                new Unwritable(type, "has Jackson 2 annotations that Jackson 3 ignores: " + String.join(", ", ignored), REMEDY));
    }

    /** The names of the annotations on the elements that Jackson 2 would apply when it reads the class. */
    static List<String> ignoredInReading(MapperConfig<?> config, BeanDescription bean, Stream<Annotated> elements) {
        return ignoredNames(config, bean.getBeanClass(), elements.filter(Objects::nonNull), Jackson2::affectsReading);
    }

    private static List<String> ignoredNames(
            MapperConfig<?> config, Class<?> type, Stream<Annotated> elements, Predicate<Annotation> applies) {
        return elements
                .flatMap(element -> element.annotations().filter(one -> applies.test(one) && !hasCounterpart(element, one)))
                .filter(one -> settings(one).anyMatch(setting -> !setting.isImplied(config, type)))
                .map(one -> "@" + one.annotationType().getSimpleName()).distinct().sorted().toList();
    }

    private static boolean affectsReading(Annotation annotation) {
        Class<?> type = annotation.annotationType();
        return type.getPackageName().equals(ANNOTATIONS) && !FOR_WRITING.contains(type.getSimpleName());
    }

    private static boolean affectsWriting(Annotation annotation) {
        Class<?> type = annotation.annotationType();
        return type.getPackageName().equals(ANNOTATIONS) && !FOR_READING.contains(type.getSimpleName());
    }

    private static boolean hasCounterpart(Annotated element, Annotation annotation) {
        String name = "tools.jackson.databind.annotation." + annotation.annotationType().getSimpleName();
        return element.annotations().anyMatch(other -> other.annotationType().getName().equals(name));
    }

    /** A member of an annotation that does not have its default value. */
    private record Setting(String name, Object value) {
        /** Whether it only names the class itself, or the naming strategy that the mapper has anyway. */
        boolean isImplied(MapperConfig<?> config, Class<?> type) {
            Object strategy = config.getPropertyNamingStrategy();
            return name.equals("as") && value == type || strategy != null && value instanceof Class<?> named
                    && named.getName().startsWith("com.fasterxml.") && named.getSimpleName().equals(strategy.getClass().getSimpleName());
        }
    }

    private static Stream<Setting> settings(Annotation annotation) {
        return Stream.of(annotation.annotationType().getDeclaredMethods())
                .filter(member -> !Objects.deepEquals(valueOf(annotation, member), member.getDefaultValue()))
                .map(member -> new Setting(member.getName(), valueOf(annotation, member)));
    }

    private static Object valueOf(Annotation annotation, Method member) {
        try {
            return member.invoke(annotation);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException(error);
        }
    }

    static final class NodeSerializer extends ValueSerializer<Object> {
        @Override
        public void serialize(Object node, JsonGenerator generator, SerializationContext context) {
            // Since Jackson 2.10, toString returns JSON. It is empty for a MissingNode, which Jackson 2 writes as null.
            String json = node.toString();
            generator.writeRawValue(json.isEmpty() ? "null" : json);
        }
    }
}
