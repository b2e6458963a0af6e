package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URLDecoder;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import java.util.regex.PatternSyntaxException;
import java.util.stream.Stream;
import tools.jackson.core.JsonPointer;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.MissingNode;

/** Every subschema that can describe one place in a payload, including those of all alternatives. */
final class SchemaView {
    static final SchemaView UNKNOWN = new SchemaView(MissingNode.getInstance());

    private final JsonNode document;
    private final Set<JsonNode> nodes = Collections.newSetFromMap(new IdentityHashMap<>());
    /** Whether a reference could not be followed, so that the nodes may be incomplete. */
    private boolean isPartial;

    /** The view of the whole payload. */
    SchemaView(JsonNode document) {
        this.document = document;
        add(document);
    }

    private SchemaView(SchemaView parent, Function<JsonNode, Stream<JsonNode>> children) {
        document = parent.document;
        isPartial = parent.isPartial;
        parent.nodes.stream().flatMap(children).forEach(this::add);
    }

    private void add(JsonNode node) {
        if (!node.isObject() || !nodes.add(node)) {
            return;
        }

        Stream.of("if", "then", "else").map(node::path).forEach(this::add);
        Stream.of("allOf", "anyOf", "oneOf", "dependentSchemas").map(node::path).flatMap(JsonNode::valueStream).forEach(this::add);

        if (node.path("$ref").isString()) {
            JsonNode target = resolve(node.get("$ref").asString());
            isPartial |= target.isMissingNode();
            add(target);
        }

        // Inside a resource of its own, a reference is relative to that resource.
        isPartial |= node.has("$dynamicRef") || node.has("$id") && node != document;
    }

    private JsonNode resolve(String reference) {
        return reference.matches("#(/.*)?") ? document.at(URLDecoder.decode(reference.substring(1).replace("+", "%2B"), UTF_8))
                : MissingNode.getInstance();
    }

    /** The members that the schema lists, in order. */
    List<String> names() {
        return nodes.stream().flatMap(node -> node.path("properties").propertyNames().stream()).distinct().sorted().toList();
    }

    /** Whether the schema lists its members, and describes none that matches the name. */
    boolean lacks(String name, Predicate<String> matches) {
        List<String> listed = names();
        return !isPartial && !listed.isEmpty() && listed.stream().noneMatch(matches) && nodes.stream().noneMatch(node ->
                !node.path("additionalProperties").isEmpty() || !node.path("unevaluatedProperties").isEmpty()
                        || node.path("required").valueStream().map(JsonNode::asString).anyMatch(matches)
                        || node.path("patternProperties").propertyNames().stream().anyMatch(pattern -> mayMatch(pattern, name)));
    }

    private static boolean mayMatch(String pattern, String name) {
        try {
            return Pattern.compile(pattern, Pattern.CASE_INSENSITIVE).matcher(name).find();
        } catch (PatternSyntaxException _) {
            return true;
        }
    }

    /** Whether the schema enumerates the values, and this text is not among them. */
    boolean excludes(String text) {
        List<JsonNode> allowed = nodes.stream()
                .flatMap(node -> Stream.concat(Stream.ofNullable(node.get("const")), node.path("enum").valueStream())).toList();
        return !allowed.isEmpty() && allowed.stream().noneMatch(value -> value.isValueNode() && value.asString().equals(text));
    }

    /** The view of the members whose names match. */
    SchemaView values(Predicate<String> matches) {
        return new SchemaView(this, node -> {
            List<JsonNode> listed = node.path("properties").propertyNames().stream().filter(matches).map(node.path("properties")::get).toList();
            return !listed.isEmpty() ? listed.stream() : Stream.concat(node.path("patternProperties").valueStream(),
                    Stream.of(node.path("additionalProperties"), node.path("unevaluatedProperties")));
        });
    }

    /** The view of an array's elements. */
    SchemaView items() {
        return new SchemaView(this, node -> Stream.concat(node.path("prefixItems").valueStream(),
                Stream.of("items", "unevaluatedItems", "contains").map(node::path)));
    }

    /** The view of a place below this one. A number is taken for an array's index. */
    SchemaView at(JsonPointer path) {
        if (path.matches()) {
            return this;
        }
        return (path.mayMatchElement() ? items() : values(path.getMatchingProperty()::equals)).at(path.tail());
    }
}
