package countersign;

import java.io.IOException;
import java.nio.charset.CharacterCodingException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Finds and reads an application's contract files. */
final class ContractsDirectory {
    static final String ENDING = ".schema.json";
    /** A file's name without its ending: the contract and its version. */
    static final Pattern STEM = Pattern.compile("(.+)\\.v(\\d{1,9})");
    private static final int MAX_DEPTH = 6;

    private ContractsDirectory() {}

    /** The contracts in or below {@code root}, by their stems. */
    static Map<String, Contract> read(Path root) throws IOException {
        Map<String, Contract> contracts = new HashMap<>();
        try (var files = Files.newDirectoryStream(find(root), "*" + ENDING)) {
            for (Path file : files) {
                String text = text(file);
                try {
                    String name = file.getFileName().toString();
                    String stem = name.substring(0, name.length() - ENDING.length());
                    contracts.put(stem, new Contract(text));
                } catch (RuntimeException error) {
                    throw new IOException(file + ": " + error.getMessage(), error);
                }
            }
        } catch (NoSuchFileException error) {
            throw Hint.add(error, Hint.MISSING_DIRECTORY);
        }
        return contracts;
    }

    /** {@code root}, or if it has no contracts, the one directory below it that has. */
    static Path find(Path root) throws IOException {
        List<Path> found = search(root, MAX_DEPTH).sorted().toList();
        if (found.size() > 1) {
            throw new IOException("several directories have contracts; pass one of them: " + found);
        }
        return found.isEmpty() ? root : found.getFirst();
    }

    /** The text of a contract's file, without a byte order mark. */
    static String text(Path file) throws IOException {
        try {
            return Files.readString(file).replaceFirst("^\uFEFF", "");
        } catch (CharacterCodingException error) {
            throw new IOException(file + ": not valid UTF-8; save the file as UTF-8", error);
        }
    }

    private static Stream<Path> search(Path directory, int depth) {
        List<String> names;
        try (var entries = Files.list(directory)) {
            names = entries.map(entry -> entry.getFileName().toString()).toList();
        } catch (IOException _) {
            return Stream.empty();
        }

        if (names.stream().anyMatch(name -> name.matches(".+\\.v[0-9]+\\.schema\\.json"))) {
            return Stream.of(directory);
        }

        return names.stream().filter(name -> depth > 0 && !name.startsWith(".") && !name.equals("node_modules"))
                .map(directory::resolve).filter(Files::isDirectory).flatMap(child -> search(child, depth - 1));
    }
}
