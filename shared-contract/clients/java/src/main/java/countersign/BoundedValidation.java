package countersign;

import com.networknt.schema.Error;
import com.networknt.schema.ExecutionConfig;
import com.networknt.schema.ExecutionContext;
import com.networknt.schema.Schema;
import com.networknt.schema.SchemaContext;
import com.networknt.schema.SchemaException;
import com.networknt.schema.SchemaLocation;
import com.networknt.schema.ValidationLimitExceededException;
import com.networknt.schema.keyword.Keyword;
import com.networknt.schema.keyword.KeywordType;
import com.networknt.schema.keyword.KeywordValidator;
import com.networknt.schema.path.NodePath;
import com.networknt.schema.regex.RegularExpression;
import com.networknt.schema.regex.RegularExpressions;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import tools.jackson.databind.JsonNode;

/**
 * One validation, in bounded time and memory.
 *
 * <p>References let a small schema apply itself to a small payload an exponential number of times. This class caches
 * their results, limits the remaining work and the backtracking of patterns, and limits the errors that are kept.
 */
final class BoundedValidation extends ExecutionContext {
    private static final int MAX_FINDINGS = 20;
    /** A longer list of errors already makes its subschema fail, so further ones are dropped. */
    private static final int MAX_COLLECTED_ERRORS = 1_000;
    private static final long BASE_STEPS = 1_000_000;
    private static final long STEPS_PER_VALUE = 1_000;
    private static final int CHARACTERS_PER_VALUE = 16;
    /** A result that took fewer references is cheaper to compute again than to keep. */
    private static final int MIN_CACHED_REFERENCES = 8;
    /** These keywords apply their subschemas to the same value. */
    private static final Set<String> IN_PLACE = Set.of("$ref", "$dynamicRef", "allOf", "anyOf", "oneOf", "not", "if",
            "then", "else", "dependentSchemas", "dependencies");
    /** The library does not pass its context to patterns. */
    private static final ScopedValue<BoundedValidation> CURRENT = ScopedValue.newInstance();

    private final long limit;
    private final boolean caches;
    private final Map<JsonNode, Map<SchemaLocation, Result>> results = new IdentityHashMap<>();
    private long references;
    private long charactersRead;
    private NodePath position;

    /** Validation was abandoned at {@code location}, so the payload must not be accepted. */
    static final class TooComplex extends SchemaException {
        /** Null for the whole payload. */
        final transient NodePath location;

        private TooComplex(String limit, NodePath location) {
            super("too complex to validate within the limit of " + limit
                    + "; reduce the payload's nesting or simplify the schema");
            this.location = location;
        }
    }

    private record Result(NodePath location, List<Error> errors) {}

    private BoundedValidation(ExecutionConfig config, long limit, boolean caches) {
        super(ExecutionConfig.builder(config).maxEvaluationSteps(limit).build());
        this.limit = limit;
        this.caches = caches;
    }

    /** The payload's errors. The schema must have been compiled with {@link #keywords} and {@link #pattern}. */
    static List<Error> errors(Schema schema, JsonNode payload, boolean caches) {
        long limit = BASE_STEPS + STEPS_PER_VALUE * size(payload);
        var validation = new BoundedValidation(schema.createExecutionContext().getExecutionConfig(), limit, caches);

        try {
            ScopedValue.where(CURRENT, validation).run(() -> schema.validate(validation, payload));
            return deepest(validation.getErrors());
        } catch (ValidationLimitExceededException error) {
            throw new TooComplex(limit + " steps", error.getInstanceLocation());
        } catch (StackOverflowError _) {
            throw new TooComplex("the call stack", validation.position);
        }
    }

    /** Replacements for the library's keywords of the same names. */
    static List<Keyword> keywords() {
        return List.of(new Wrapped(KeywordType.REF), new Wrapped(KeywordType.DYNAMIC_REF),
                new Wrapped(KeywordType.PATTERN));
    }

    /** The library's own pattern, with the characters that it reads counted. */
    static RegularExpression pattern(String source) {
        Pattern pattern = Pattern.compile(
                RegularExpressions.replaceLongformCharacterProperties(RegularExpressions.replaceDollarAnchors(source)));
        return text -> pattern.matcher(new CountedText(text, CURRENT.get())).find();
    }

    @Override
    public void addError(Error error) {
        if (getErrors().size() < MAX_COLLECTED_ERRORS || isFailFast()) {
            super.addError(error);
        }
    }

    /** Follows a reference, or reuses an earlier result for the same value. */
    private void follow(KeywordValidator reference, JsonNode value, JsonNode root, NodePath location) {
        long before = ++references;
        Result result = results.getOrDefault(value, Map.of()).get(reference.getSchemaLocation());

        // Equal scalars may share a node. A cached success does not say which properties and items it evaluated.
        if (result == null || !result.location.equals(location) || (result.errors.isEmpty() && needsAnnotations())) {
            List<Error> outer = getErrors();
            boolean failFast = isFailFast();
            setErrors(new ArrayList<>());
            setFailFast(false);
            try {
                reference.validate(this, value, root, location);
                result = new Result(location, deepest(getErrors()));
            } finally {
                setErrors(outer);
                setFailFast(failFast);
            }

            if (caches && references - before >= MIN_CACHED_REFERENCES) {
                results.computeIfAbsent(value, key -> new HashMap<>()).put(reference.getSchemaLocation(), result);
            }
        }
        result.errors.forEach(this::addError);
    }

    /** Whether an enclosing subschema has an unevaluated* keyword for the current value. */
    private boolean needsAnnotations() {
        Iterator<Schema> schemas = getEvaluationSchema().descendingIterator();
        Iterator<Object> keywords = getEvaluationSchemaPath().descendingIterator();
        while (keywords.hasNext() && IN_PLACE.contains(keywords.next().toString())) {
            JsonNode schema = schemas.next().getSchemaNode();
            if (schema.has("unevaluatedProperties") || schema.has("unevaluatedItems")) {
                return true;
            }
        }
        return false;
    }

    /** Of too many errors it keeps the deepest, which in a recursive union are the cause. */
    private static List<Error> deepest(List<Error> errors) {
        if (errors.size() <= MAX_FINDINGS) {
            return errors;
        }
        Set<Error> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        return errors.stream().filter(seen::add)
                .sorted(Comparator.comparingInt(error -> -error.getInstanceLocation().getNameCount()))
                .limit(MAX_FINDINGS).toList();
    }

    /** The number of values, plus one for every {@link #CHARACTERS_PER_VALUE} of strings and names. */
    private static long size(JsonNode value) {
        long total = 1 + (value.isString() ? value.asString().length() / CHARACTERS_PER_VALUE : 0);
        for (String name : value.propertyNames()) {
            total += name.length() / CHARACTERS_PER_VALUE;
        }
        for (JsonNode child : value) {
            total += size(child);
        }
        return total;
    }

    private record Wrapped(KeywordType original) implements Keyword {
        @Override
        public String getValue() {
            return original.getValue();
        }

        @Override
        public KeywordValidator newValidator(
                SchemaLocation location, JsonNode node, Schema parent, SchemaContext context) throws Exception {
            return new WrappedValidator(
                    original.newValidator(location, node, parent, context), original != KeywordType.PATTERN);
        }
    }

    private record WrappedValidator(KeywordValidator original, boolean isReference) implements KeywordValidator {
        @Override
        public void validate(ExecutionContext context, JsonNode value, JsonNode root, NodePath location) {
            var validation = (BoundedValidation) context;
            NodePath outer = validation.position;
            validation.position = location;
            if (isReference) {
                validation.follow(original, value, root, location);
            } else {
                original.validate(context, value, root, location);
            }
            // An exception leaves the position at its cause.
            validation.position = outer;
        }

        @Override
        public void preloadSchema() {
            original.preloadSchema();
        }

        @Override
        public String getKeyword() {
            return original.getKeyword();
        }

        @Override
        public SchemaLocation getSchemaLocation() {
            return original.getSchemaLocation();
        }
    }

    private record CountedText(String text, BoundedValidation validation) implements CharSequence {
        @Override
        public char charAt(int index) {
            if (++validation.charactersRead > validation.limit * CHARACTERS_PER_VALUE) {
                throw new TooComplex(validation.limit + " steps", validation.position);
            }
            return text.charAt(index);
        }

        @Override
        public int length() {
            return text.length();
        }

        @Override
        public CharSequence subSequence(int start, int end) {
            return text.subSequence(start, end);
        }

        @Override
        public String toString() {
            return text;
        }
    }
}
