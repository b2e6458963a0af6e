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
    private static final int MOST_FRAMES = 6;
    /** The database keeps this many characters. */
    private static final int TEXT_LENGTH = 512;

    final boolean isPermanent;
    /** Null if the database did not cause the error. */
    final String sqlState;
    /** A {@link RetryLater}, a {@link Reject} or null. */
    final Throwable decision;
    /** The outermost errors, the root cause, and then the suppressed exceptions with their causes. */
    private final List<Throwable> errors = new ArrayList<>();

    Failure(Throwable thrown) {
        Throwable error = HandlerException.unwrap(thrown);
        decision = decisionIn(error);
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

    /** The outermost {@link RetryLater} or {@link Reject} among an error and its causes, or null. */
    static Throwable decisionIn(Throwable error) {
        return HandlerGuard.causes(error).filter(cause -> cause instanceof RetryLater || cause instanceof Reject).findFirst().orElse(null);
    }

    /** Names an event in a log. It may be null. */
    static String subject(ReceivedEvent event) {
        if (event == null) {
            return "an event";
        }
        return "event " + event.event().id() + " (" + event.event().contract() + (event.attempt() == null ? "" : ", attempt " + event.attempt()) + ")";
    }

    /** Follows the name of a worker or an inbox in the log. */
    String logLine(ReceivedEvent event) {
        String outcome = decision instanceof Reject ? "rejected " : "failed " + (isPermanent ? "permanently" : "temporarily") + " to apply ";
        return outcome + subject(event) + ": " + summary() + orElse(this::frames, "");
    }

    /** The types, and the messages of this library's own errors. It cannot quote the payload. */
    String summary() {
        return errors.stream().map(error -> isOwn(error) ? error.toString() : error.getClass().getName()).collect(joining(", from "))
                + (sqlState == null ? "" : ", SQLSTATE " + sqlState);
    }

    private static boolean isOwn(Throwable error) {
        return switch (error) {
            case InboxException _, MissingHandlerException _, HandlerTransactionException _, Refused _, Hint _, RetryLater _ -> true;
            case JtaException jta -> jta.getCause() == null;
            default -> false;
        };
    }

    /** The first frames of the handler's own code, which is recognized by the first two parts of its package's name. */
    private String frames() {
        List<StackTraceElement> all = List.of(errors.getFirst().getStackTrace());
        List<StackTraceElement> inside = all.stream().takeWhile(frame -> !Handlers.callsHandler(frame)).toList();
        if (inside.isEmpty() || inside.size() == all.size()) {
            return "";
        }

        String handler = organization(inside.getLast());
        return inside.stream().filter(frame -> organization(frame).equals(handler)).limit(MOST_FRAMES)
                .map(frame -> "\n\tat " + frame).collect(joining());
    }

    private static String organization(StackTraceElement frame) {
        String[] parts = frame.getClassName().split("\\.");
        return Stream.of(parts).limit(Math.min(2, parts.length - 1)).collect(joining("."));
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
