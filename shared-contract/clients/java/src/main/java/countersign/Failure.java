package countersign;

import static java.util.stream.Collectors.joining;

import java.util.ArrayList;
import java.util.List;
import java.util.function.Supplier;
import java.util.stream.Stream;

/** Describes an error with its causes and suppressed exceptions. They may form a cycle, and their methods may throw. */
final class Failure {
    private static final int MOST_CAUSES = 6;
    private static final int MOST_ERRORS = 8;
    /** The database keeps this many characters. */
    private static final int TEXT_LENGTH = 512;

    final boolean isPermanent;
    /** Null if the database did not cause the error. */
    final String sqlState;
    /** The outermost errors, the root cause, and then the suppressed exceptions with their causes. */
    private final List<Throwable> errors = new ArrayList<>();

    Failure(Throwable error) {
        isPermanent = orElse(() -> Inbox.isPermanentFailure(error), false);
        sqlState = orElse(() -> Inbox.sqlState(error), null);

        List<Throwable> causes = HandlerGuard.causes(error).toList();
        causes.stream().limit(MOST_CAUSES - 1).forEach(this::add);
        add(causes.getLast());
        for (int i = 0; i < errors.size(); i++) {
            Stream.of(errors.get(i).getSuppressed()).limit(MOST_ERRORS).flatMap(HandlerGuard::causes).forEach(this::add);
        }
    }

    private void add(Throwable error) {
        if (errors.size() < MOST_ERRORS && errors.stream().noneMatch(known -> known == error)) {
            errors.add(error);
        }
    }

    /** The types and the stack. Unlike a message, they cannot quote the payload, so they may be logged. */
    String trace() {
        String types = errors.stream().map(error -> error.getClass().getName()).collect(joining(", from "));
        String frames = orElse(() -> Stream.of(errors.getFirst().getStackTrace()).map(frame -> "\n\tat " + frame).collect(joining()), "");
        return types + (sqlState == null ? "" : ", SQLSTATE " + sqlState) + frames;
    }

    /** Each message that no earlier one includes. Long ones are cut until all of them fit. */
    String text() {
        List<String> messages = errors.stream().map(Failure::message).toList();
        if (errors.getFirst() instanceof HandlerTransactionException) {
            return String.join("\nfrom ", messages); // its remedy must stay whole, so the database cuts the causes
        }

        for (int width = TEXT_LENGTH; ; width = width * 7 / 8) {
            var text = new StringBuilder();
            for (String message : messages) {
                if (text.indexOf(message) < 0) {
                    text.append(text.isEmpty() ? "" : "\nfrom ");
                    message.codePoints().limit(width).forEach(text::appendCodePoint);
                }
            }

            if (text.codePointCount(0, text.length()) <= TEXT_LENGTH) {
                return text.toString();
            }
        }
    }

    private static String message(Throwable error) {
        return orElse(() -> error.toString().replace('\0', '\uFFFD'), error.getClass().getName() + " (no readable message)");
    }

    /** Returns the fallback if the supplier throws anything, such as a StackOverflowError in a cycle. */
    static <T> T orElse(Supplier<T> supplier, T fallback) {
        try {
            return supplier.get();
        } catch (Throwable _) {
            return fallback;
        }
    }
}
