package countersign;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.annotation.JsonProperty;
import java.lang.reflect.AnnotatedElement;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.SerializationConfig;
import tools.jackson.databind.cfg.MapperConfig;
import tools.jackson.databind.introspect.Annotated;
import tools.jackson.databind.introspect.BeanPropertyDefinition;

/** Finds a class that Jackson writes as a bean, and whose data it drops or misnames. */
final class LostProperties {
    private LostProperties() {}

    static Optional<Unwritable> of(SerializationConfig config, BeanDescription bean, Contract contract) {
        Class<?> type = bean.getBeanClass();
        if (Future.class.isAssignableFrom(type) || CompletionStage.class.isAssignableFrom(type)) {
            return Optional.of(new Unwritable(type, "is a future, whose result Jackson does not write", "wait for the result, and pass that"));
        }

        List<BeanPropertyDefinition> written = bean.findProperties().stream().filter(BeanPropertyDefinition::couldSerialize).toList();
        List<String> misnamed = isKotlin(type) && !hasKotlinModule(config) ? misnamed(type, written, contract) : List.of();
        if (!misnamed.isEmpty()) {
            return Optional.of(new Unwritable(type,
                    "has Kotlin properties that Jackson does not write under their names: " + String.join(", ", misnamed),
                    "give the outbox a mapper with tools.jackson.module:jackson-module-kotlin, such as jacksonObjectMapper()"));
        }

        if (written.isEmpty() && bean.findAnyGetter() == null && unwrittenFields(bean).findAny().isPresent()) {
            return Optional.of(new Unwritable(type, "has no getters, and would be written as {}",
                    "add getters, convert the value, or give the outbox a mapper with a serializer for it; for jOOQ's JSON and"
                            + " JSONB, pass data()"));
        }
        return Optional.empty();
    }

    /** The instance fields that belong to no property. There are none in a class that ignores properties on purpose. */
    static Stream<Annotated> unwrittenFields(BeanDescription bean) {
        var info = bean.getClassInfo();
        if (info.hasAnnotation(JsonIgnoreProperties.class) && info.getAnnotation(JsonIgnoreProperties.class).value().length > 0
                || stream(info.memberMethods()).anyMatch(method -> method.hasAnnotation(JsonIgnore.class))) {
            return Stream.empty();
        }

        List<String> written = bean.findProperties().stream()
                .filter(BeanPropertyDefinition::couldSerialize).map(BeanPropertyDefinition::getInternalName).toList();
        return stream(info.fields())
                .filter(field -> !field.isTransient() && !field.hasAnnotation(JsonIgnore.class) && !written.contains(field.getName()))
                .map(Annotated.class::cast);
    }

    private static <T> Stream<T> stream(Iterable<T> elements) {
        return StreamSupport.stream(elements.spliterator(), false);
    }

    /** The Kotlin names that Jackson does not write, unless the contract has the names that it writes instead. */
    private static List<String> misnamed(Class<?> type, List<BeanPropertyDefinition> written, Contract contract) {
        List<String> names = written.stream().map(BeanPropertyDefinition::getName).toList();
        boolean allDeclared = !names.isEmpty() && names.stream().allMatch(contract::declares);

        Stream<String> ofGetters = Stream.of(type.getMethods()).filter(LostProperties::isUnannotatedKotlinGetter)
                .filter(getter -> written.stream().noneMatch(property -> property.hasGetter()
                        && property.getGetter().getName().equals(getter.getName()) && contract.declares(property.getName())))
                .flatMap(LostProperties::nameIfIrregular);
        Stream<String> ofConstructors = Stream.of(type.getDeclaredConstructors())
                .flatMap(constructor -> Stream.of(constructor.getParameters()))
                .map(parameter -> parameter.getAnnotation(JsonProperty.class))
                .filter(Objects::nonNull).map(JsonProperty::value);

        return Stream.concat(ofGetters, ofConstructors)
                .filter(name -> !name.isEmpty() && !names.contains(name) && (contract.declares(name) || !allDeclared))
                .distinct().sorted().toList();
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

    static boolean isKotlin(Class<?> type) {
        return hasAnnotation(type, "kotlin.Metadata");
    }

    static boolean hasKotlinModule(MapperConfig<?> config) {
        return config.getAnnotationIntrospector().allIntrospectors().stream()
                .anyMatch(introspector -> introspector.getClass().getName().startsWith("tools.jackson.module.kotlin."));
    }

    private static boolean hasAnnotation(AnnotatedElement element, String prefix) {
        return Stream.of(element.getAnnotations()).anyMatch(annotation -> annotation.annotationType().getName().startsWith(prefix));
    }
}
