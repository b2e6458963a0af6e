package countersign;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonProperty;
import java.lang.System.Logger.Level;
import java.lang.reflect.AnnotatedElement;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.SerializationConfig;
import tools.jackson.databind.ValueSerializer;
import tools.jackson.databind.introspect.BeanPropertyDefinition;
import tools.jackson.databind.ser.bean.BeanSerializerBase;
import tools.jackson.databind.ser.std.ToEmptyObjectSerializer;

/** Warns once about each class whose data Jackson drops or misnames. The JSON stays as it is, because consumers rely on it. */
final class PayloadWarnings {
    private static final Set<String> WARNED_CLASSES = ConcurrentHashMap.newKeySet();

    private PayloadWarnings() {}

    static void check(SerializationConfig config, BeanDescription.Supplier bean, ValueSerializer<?> serializer) {
        if (!(serializer instanceof BeanSerializerBase || serializer instanceof ToEmptyObjectSerializer)) {
            return;
        }

        Class<?> type = bean.getBeanClass();
        List<String> written = bean.get().findProperties().stream()
                .filter(BeanPropertyDefinition::couldSerialize).map(BeanPropertyDefinition::getName).toList();
        List<String> misnamed = isKotlin(type) && !hasKotlinModule(config) ? misnamedProperties(type, written) : List.of();

        if (!misnamed.isEmpty()) {
            warn(type, "has Kotlin properties that Jackson does not write under their names: " + String.join(", ", misnamed)
                    + ". Give the outbox a mapper with tools.jackson.module:jackson-module-kotlin");
        } else if (written.isEmpty() && bean.get().findAnyGetter() == null
                && Stream.of(type.getDeclaredFields()).anyMatch(PayloadWarnings::holdsData)) {
            warn(type, "is written as {}, because Jackson finds no property in it. Convert the value, or give the outbox"
                    + " a mapper with a serializer for it; for jOOQ's JSON and JSONB, send data()");
        }
    }

    private static void warn(Class<?> type, String problem) {
        if (WARNED_CLASSES.add(type.getName())) {
            System.getLogger("countersign").log(Level.WARNING,
                    "the payload class " + type.getName() + " " + problem + ". That changes the events' JSON");
        }
    }

    private static boolean holdsData(Field field) {
        return !Modifier.isStatic(field.getModifiers()) && !Modifier.isTransient(field.getModifiers())
                && !field.isSynthetic() && !field.isAnnotationPresent(JsonIgnore.class);
    }

    private static List<String> misnamedProperties(Class<?> type, List<String> written) {
        Stream<String> ofGetters = Stream.of(type.getMethods())
                .filter(PayloadWarnings::isUnannotatedKotlinGetter).flatMap(PayloadWarnings::nameIfIrregular);
        Stream<String> ofConstructors = Stream.of(type.getDeclaredConstructors())
                .flatMap(constructor -> Stream.of(constructor.getParameters()))
                .map(parameter -> parameter.getAnnotation(JsonProperty.class))
                .filter(Objects::nonNull).map(JsonProperty::value);

        return Stream.concat(ofGetters, ofConstructors)
                .filter(name -> !name.isEmpty() && !written.contains(name)).distinct().sorted().toList();
    }

    private static boolean isUnannotatedKotlinGetter(Method method) {
        return method.getParameterCount() == 0 && !Modifier.isStatic(method.getModifiers())
                && isKotlin(method.getDeclaringClass()) && !hasAnnotation(method, "com.fasterxml.jackson.annotation.");
    }

    /** The getter of {@code isGift} is {@code isGift}. That of {@code sku} is {@code getSku-HASH} if it has a value class. */
    private static Stream<String> nameIfIrregular(Method getter) {
        String name = getter.getName();
        if (name.matches("get[^-]+-.+")) {
            return Stream.of(Character.toLowerCase(name.charAt(3)) + name.substring(4, name.indexOf('-')));
        }
        return name.matches("is\\P{Ll}.*") ? Stream.of(name) : Stream.empty();
    }

    private static boolean isKotlin(Class<?> type) {
        return hasAnnotation(type, "kotlin.Metadata");
    }

    private static boolean hasKotlinModule(SerializationConfig config) {
        return config.getAnnotationIntrospector().allIntrospectors().stream()
                .anyMatch(introspector -> introspector.getClass().getName().startsWith("tools.jackson.module.kotlin."));
    }

    private static boolean hasAnnotation(AnnotatedElement element, String prefix) {
        return Stream.of(element.getAnnotations()).anyMatch(annotation -> annotation.annotationType().getName().startsWith(prefix));
    }
}
