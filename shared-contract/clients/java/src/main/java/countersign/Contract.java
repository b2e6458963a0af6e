package countersign;

import com.networknt.schema.Error;
import com.networknt.schema.InputFormat;
import com.networknt.schema.Schema;
import com.networknt.schema.SchemaRegistry;
import com.networknt.schema.SchemaRegistryConfig;
import com.networknt.schema.dialect.Dialect;
import com.networknt.schema.dialect.Dialects;
import com.networknt.schema.format.PatternFormat;
import com.networknt.schema.path.NodePath;
import com.networknt.schema.serialization.BasicNodeReader;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Collectors;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.JsonNode;

/** A contract's schema. It validates payloads, and describes their errors without payload values. Thread-safe. */
final class Contract {
    private static final String LABEL = "[a-zA-Z0-9]([a-zA-Z0-9-]*[a-zA-Z0-9])?";
    /** The validator's own addresses end in a domain that it knows, and may have umlauts, which consumers refuse. */
    private static final Dialect DIALECT = Dialect.builder(Dialects.getDraft202012()).format(PatternFormat.of("email",
            "[\\w!#$%&'*+/=?^`{|}~-]+(\\.[\\w!#$%&'*+/=?^`{|}~-]+)*@" + LABEL + "(\\." + LABEL + ")*", "format.email"))
            .keywords(BoundedValidation.keywords()).build();
    private static final SchemaRegistryConfig CONFIG = SchemaRegistryConfig.builder()
            .formatAssertionsEnabled(true).regularExpressionFactory(BoundedValidation::pattern).build();

    final String sha256;
    final JsonNode document;
    private final Schema schema;
    private final String source;
    private final Set<String> declaredNames = new HashSet<>();
    /** With several resources, the target of a dynamic reference depends on the path to it. */
    private final boolean isStatic;

    Contract(String source) {
        this.source = source;
        schema = SchemaRegistry.withDefaultDialect(DIALECT, registry -> registry.schemaRegistryConfig(CONFIG))
                .getSchema(source, InputFormat.JSON);
        schema.initializeValidators();
        document = Json.parse(source);
        sha256 = Json.sha256(document);
        collectDeclaredNames(document);
        isStatic = document.findValue("$dynamicRef") == null
                || document.valueStream().allMatch(member -> member.findValue("$id") == null);
    }

    private void collectDeclaredNames(JsonNode node) {
        declaredNames.addAll(node.path("properties").propertyNames());
        node.forEach(this::collectDeclaredNames);
    }

    /** Whether any object of the schema has a property of this name. */
    boolean declares(String name) {
        return declaredNames.contains(name);
    }

    /** The findings for a payload; none if it is valid. Throws if it is not JSON. */
    List<String> check(String text) {
        JsonNode payload = BasicNodeReader.getInstance().readTree(text, InputFormat.JSON);
        try {
            return BoundedValidation.errors(schema, payload, isStatic).stream().map(this::finding).distinct().toList();
        } catch (BoundedValidation.TooComplex error) {
            return List.of(place(error.location) + ": " + error.getMessage());
        }
    }

    /** The finding for a payload whose serializer failed. The error's message may quote values. */
    String serializationFinding(Exception error) {
        String place = "payload";
        Throwable thrown = error;
        if (error instanceof JacksonException jackson) {
            place = place(jackson, source);
            thrown = Objects.requireNonNullElse(error.getCause(), error);
        }
        return place + ": " + Unwritable.failureIn(error).map(Throwable::getMessage)
                .orElse("cannot be serialized (" + thrown.getClass().getName() + ")");
    }

    /** Where in the payload Jackson failed. {@code source} is the text of the schema, or empty. */
    static String place(JacksonException error, String source) {
        StringBuilder place = new StringBuilder("payload");
        // The path into a cycle of references has hundreds of steps.
        for (var reference : error.getPath().stream().limit(16).toList()) {
            String name = reference.getPropertyName();
            place.append('/').append(name == null ? String.valueOf(reference.getIndex()) : step(name, source));
        }
        return place.toString();
    }

    /** Pointer, rule and bound. The validator's own messages may quote values. */
    private String finding(Error error) {
        String place = place(error.getInstanceLocation());
        JsonNode bound = error.getSchemaNode();
        return switch (error.getKeyword()) {
            case "required", "dependentRequired", "additionalProperties", "unevaluatedProperties" ->
                    place + "/" + step(error.getArguments()[0].toString(), source) + ": " + error.getKeyword();
            case "type" -> place + ": type " + (bound.isArray()
                    ? bound.valueStream().map(JsonNode::asString).collect(Collectors.joining(" or "))
                    : bound.asString());
            default -> place + ": " + error.getKeyword()
                    + (bound.isString() || bound.isNumber() ? " " + bound.asString() : "");
        };
    }

    private String place(NodePath location) {
        StringBuilder place = new StringBuilder("payload");
        for (int i = 0; location != null && i < location.getNameCount(); i++) {
            place.append('/').append(step(location.getName(i), source));
        }
        return place.toString();
    }

    /** One step of a JSON Pointer. Map keys can be payload data, so all but identifiers and declared names are *. */
    private static String step(String name, String source) {
        boolean identifier = name.matches("[\\w$/-]{0,64}") && name.replaceAll("\\D", "").length() <= 6;
        return identifier || source.contains('"' + name + '"') ? name.replace("~", "~0").replace("/", "~1") : "*";
    }
}
