package countersign;

import com.fasterxml.jackson.annotation.JsonAutoDetect;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import java.lang.reflect.Modifier;
import java.util.Collection;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;
import tools.jackson.core.JsonGenerator;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.JavaType;
import tools.jackson.databind.PropertyName;
import tools.jackson.databind.SerializationConfig;
import tools.jackson.databind.SerializationContext;
import tools.jackson.databind.cfg.MapperConfig;
import tools.jackson.databind.introspect.Annotated;
import tools.jackson.databind.introspect.AnnotatedClass;
import tools.jackson.databind.introspect.AnnotatedField;
import tools.jackson.databind.introspect.AnnotatedMethod;
import tools.jackson.databind.introspect.BeanPropertyDefinition;
import tools.jackson.databind.ser.BeanPropertyWriter;
import tools.jackson.databind.ser.VirtualBeanPropertyWriter;
import tools.jackson.databind.util.SimpleBeanPropertyDefinition;

/**
 * A field that Jackson overlooks, because its accessor is {@code note()} and not {@code getNote()}. This property writes
 * nothing, and fails if the field has a value and the schema lists it at that place. Being a property, it can be ignored
 * like any other.
 */
final class FluentField extends VirtualBeanPropertyWriter {
    private final AnnotatedField field;
    private final SchemaView schema;

    private FluentField(SerializationConfig config, BeanDescription bean, AnnotatedField field, SchemaView schema) {
        super(SimpleBeanPropertyDefinition.construct(config, field), bean.getClassAnnotations(), config.constructType(Object.class));
        this.field = field;
        this.schema = schema;
    }

    private FluentField(FluentField base, PropertyName name) {
        super(base, name);
        field = base.field;
        schema = base.schema;
    }

    /** The properties to add to those that Jackson writes. There are none if the class can write members of any name. */
    static List<FluentField> of(SerializationConfig config, BeanDescription bean, List<BeanPropertyWriter> written, SchemaView schema) {
        if (written.isEmpty() || bean.findAnyGetter() != null || written.stream().anyMatch(BeanPropertyWriter::isUnwrapping)) {
            return List.of();
        }

        return overlooked(bean.getClassInfo(), written.stream().map(BeanPropertyWriter::getName).toList())
                .filter(field -> field.getAnnotated().trySetAccessible()).map(field -> new FluentField(config, bean, field, schema)).toList();
    }

    /** The fields with a public fluent accessor that are none of these properties, and that no annotation accounts for. */
    static Stream<AnnotatedField> overlooked(AnnotatedClass type, Collection<String> properties) {
        if (type.getRawType().isRecord() || type.hasAnnotation(JsonAutoDetect.class)) {
            return Stream.empty();
        }

        String tag = type.hasAnnotation(JsonTypeInfo.class) ? type.getAnnotation(JsonTypeInfo.class).property() : "";
        List<AnnotatedMethod> methods = StreamSupport.stream(type.memberMethods().spliterator(), false).toList();
        return StreamSupport.stream(type.fields().spliterator(), false)
                .filter(field -> !field.isTransient() && !isAnnotated(field))
                .filter(field -> Stream.concat(properties.stream(), Stream.of(tag)).noneMatch(name -> isAlike(name, field.getName())))
                .filter(field -> methods.stream().anyMatch(method -> method.getName().equals(field.getName())
                        && method.getParameterCount() == 0 && Modifier.isPublic(method.getModifiers())))
                .filter(field -> methods.stream().noneMatch(
                        method -> isAnnotated(method) && plain(method.getName()).endsWith(plain(field.getName()))));
    }

    /** Whether two names are equal under some naming strategy. */
    static boolean isAlike(String one, String other) {
        return plain(one).equals(plain(other));
    }

    private static String plain(String name) {
        return name.replaceAll("[-_.]", "").toLowerCase(Locale.ROOT);
    }

    private static boolean isAnnotated(Annotated member) {
        return member.annotations().anyMatch(annotation -> annotation.annotationType().getName().contains(".jackson."));
    }

    @Override
    public void serializeAsProperty(Object bean, JsonGenerator generator, SerializationContext context) {
        Object value = field.getValue(bean);
        if (value == null || Optional.empty().equals(value)) {
            return;
        }

        List<String> listed = schema.at(generator.streamWriteContext().getParent().pathAsPointer()).names();
        if (listed.stream().anyMatch(name -> isAlike(name, getName()))) {
            new Unwritable(bean.getClass(), "has no getter for " + field.getName() + ", which the contract lists",
                    "annotate " + field.getName() + "() with @JsonProperty to write it, or with @JsonIgnore to leave it out")
                    .serialize(value, generator, context);
        }
    }

    @Override
    public void serializeAsElement(Object bean, JsonGenerator generator, SerializationContext context) {}

    @Override
    public void serializeAsOmittedElement(Object bean, JsonGenerator generator, SerializationContext context) {}

    @Override
    protected Object value(Object bean, JsonGenerator generator, SerializationContext context) {
        return null;
    }

    @Override
    protected BeanPropertyWriter _new(PropertyName name) {
        return new FluentField(this, name);
    }

    @Override
    public VirtualBeanPropertyWriter withConfig(MapperConfig<?> config, AnnotatedClass owner, BeanPropertyDefinition property, JavaType type) {
        return this;
    }
}
