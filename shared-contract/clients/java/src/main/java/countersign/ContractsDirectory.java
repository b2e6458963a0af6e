package countersign;

import java.io.IOException;
import java.nio.charset.CharacterCodingException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.stream.Stream;

/** Finds an application's contract files. */
final class ContractsDirectory {
    private static final int MAX_DEPTH = 6;

    private ContractsDirectory() {}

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
