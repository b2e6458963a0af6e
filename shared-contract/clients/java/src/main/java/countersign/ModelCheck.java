package countersign;

import com.fasterxml.jackson.annotation.JsonAnySetter;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import com.fasterxml.jackson.annotation.JsonUnwrapped;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Stream;
import tools.jackson.core.JsonParser;
import tools.jackson.databind.DeserializationContext;
import tools.jackson.databind.JavaType;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.PropertyName;
import tools.jackson.databind.ValueDeserializer;
import tools.jackson.databind.deser.AbstractDeserializer;
import tools.jackson.databind.deser.SettableBeanProperty;
import tools.jackson.databind.deser.bean.BeanDeserializerBase;
import tools.jackson.databind.deser.bean.BuilderBasedDeserializer;
import tools.jackson.databind.deser.std.ContainerDeserializerBase;
import tools.jackson.databind.deser.std.ReferenceTypeDeserializer;
import tools.jackson.databind.exc.InvalidDefinitionException;
import tools.jackson.databind.jsontype.NamedType;
import tools.jackson.databind.jsontype.TypeDeserializer;
import tools.jackson.databind.module.SimpleModule;

/**
 * Finds the parts of a handler's model that no payload of its contract would fill. It follows the deserializers that
 * Jackson builds, and stops at the application's own.
 */
final class ModelCheck {
    private final DeserializationContext context;
    private final List<String> findings = new ArrayList<>();
    /** The types between the model and the current part, which end the walk through a recursive model. */
    private final Set<JavaType> enclosing = new HashSet<>();

    private ModelCheck(DeserializationContext context) {
        this.context = context;
    }

    static List<String> findings(ObjectMapper mapper, Class<?> model, SchemaView schema) {
        // Jackson gives its context only to a deserializer.
        var module = new SimpleModule("countersign-check").addDeserializer(ModelCheck.class, new ValueDeserializer<ModelCheck>() {
            @Override
            public ModelCheck deserialize(JsonParser parser, DeserializationContext context) {
                var check = new ModelCheck(context);
                check.declared(context.constructType(model), schema, "payload");
                return check;
            }
        });
        return mapper.rebuild().addModule(module).build().readValue("0", ModelCheck.class).findings;
    }

    private void declared(JavaType type, SchemaView view, String place) {
        try {
            part(type, context.findContextualValueDeserializer(type, null), view, place);
        } catch (RuntimeException error) {
            findings.add(place + ": " + problemOf(error).orElseThrow(() -> error));
        }
    }

    /** No payload is involved, so Jackson's message cannot quote one. */
    private static Optional<String> problemOf(RuntimeException error) {
        List<Throwable> causes = HandlerGuard.causes(error).toList();
        return causes.stream().filter(UnreadableModels.Rejection.class::isInstance).map(Throwable::getMessage).findFirst()
                .or(() -> causes.stream().filter(cause -> cause instanceof InvalidDefinitionException || cause instanceof IllegalStateException)
                        .map(cause -> "Jackson cannot read the class; correct it: " + cause.getMessage().lines().findFirst().orElse("")).findFirst());
    }

    private void part(JavaType type, ValueDeserializer<?> reader, SchemaView view, String place) {
        if (!enclosing.add(type)) {
            return;
        }

        TypeDeserializer tags = context.findTypeDeserializer(type);
        switch (reader) {
            case ContainerDeserializerBase<?> container -> part(type.getContentType(), container.getContentDeserializer(),
                    type.isMapLikeType() ? view.values(name -> true) : view.items(), place + "/*");
            case ReferenceTypeDeserializer<?> _ -> declared(type.getReferencedType(), view, place);
            case BeanDeserializerBase _, AbstractDeserializer _ when tags != null -> alternatives(type, tags, view, place);
            case BeanDeserializerBase bean -> properties(bean, view, place);
            case AbstractDeserializer _ -> findings.add(place + ": Jackson cannot tell which " + type.getRawClass().getName()
                    + " to create; use a concrete class, or annotate it with @JsonTypeInfo");
            case null, default -> {}
        }
        enclosing.remove(type);
    }

    /** A hierarchy may serve several contracts, so only the subtypes whose tags this one allows are checked. */
    private void alternatives(JavaType type, TypeDeserializer tags, SchemaView view, String place) {
        if (tags.getTypeInclusion() == JsonTypeInfo.As.WRAPPER_OBJECT || tags.getTypeInclusion() == JsonTypeInfo.As.WRAPPER_ARRAY) {
            return;
        }

        var config = context.getConfig();
        SchemaView allowed = view.values(name -> name.equals(tags.getPropertyName()));
        for (NamedType named : config.getSubtypeResolver().collectAndResolveSubtypesByTypeId(config, context.introspectClassAnnotations(type))) {
            JavaType subtype = context.constructType(named.getType());
            String tag = named.hasName() || tags.getPropertyName() == null ? named.getName()
                    : tags.getTypeIdResolver().idFromValueAndType(context, null, named.getType());

            if (subtype.isTypeOrSubTypeOf(type.getRawClass()) && !allowed.excludes(tag)
                    && context.findContextualValueDeserializer(subtype, null) instanceof BeanDeserializerBase bean) {
                properties(bean, view, place);
            }
        }
    }

    private void properties(BeanDeserializerBase bean, SchemaView view, String place) {
        var creators = bean.getValueInstantiator();
        if (creators.canCreateUsingDelegate() || creators.canCreateUsingArrayDelegate()) {
            return;
        }
        if (!creators.canInstantiate()) {
            findings.add(place + ": " + PayloadReader.cannotCreate(bean.handledType().getName()));
            return;
        }

        List<String> names = new ArrayList<>();
        bean.properties().forEachRemaining(property -> {
            names.addAll(List.of(property.getName(), property.getMember() == null ? "" : property.getMember().getName()));
            if (readsOneMember(property)) {
                property(bean, property, view, place + "/" + property.getName());
            }
        });

        if (!(bean instanceof BuilderBasedDeserializer) && !bean.hasAnySetter()) {
            FluentField.overlooked(context.introspectClassAnnotations(bean.handledType()), names)
                    .filter(field -> view.names().stream().anyMatch(name -> FluentField.isAlike(name, field.getName())))
                    .forEach(field -> findings.add(place + "/" + field.getName() + ": " + bean.handledType().getName()
                            + " has no setter for this member, so its field would stay unset; annotate the field with @JsonProperty"));
        }
    }

    private static boolean readsOneMember(SettableBeanProperty property) {
        return !property.isIgnorable() && property.getInjectableValueId() == null
                && property.getAnnotation(JsonUnwrapped.class) == null && property.getAnnotation(JsonAnySetter.class) == null;
    }

    private void property(BeanDeserializerBase bean, SettableBeanProperty property, SchemaView view, String place) {
        List<String> names = Stream.concat(Stream.of(property.getName()),
                property.findAliases(context.getConfig()).stream().map(PropertyName::getSimpleName)).toList();
        Predicate<String> matches = listed -> names.stream().anyMatch(bean.isCaseInsensitive() ? listed::equalsIgnoreCase : listed::equals);

        if (view.lacks(property.getName(), matches)) {
            findings.add(place + ": the schema has no such member, so that property of " + bean.handledType().getName()
                    + " would stay unset; rename it to one of " + String.join(", ", view.names()) + ", or annotate it with @JsonIgnore");
        } else if (property.getAnnotation(JsonTypeInfo.class) == null) {
            part(property.getType(), property.getValueDeserializer(), view.values(matches), place);
        }
    }
}
