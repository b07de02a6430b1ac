package zklab;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.List;
import java.util.stream.Stream;

/** Locates the zklab program, which runs the zkd next to it. */
final class Programs {
    private static final String RESOURCES =
            "bin/" + System.getProperty("os.name") + "-" + System.getProperty("os.arch") + "/";
    private static String zklab = System.getenv().getOrDefault("ZKLAB", "");

    private Programs() {}

    /** Returns the program that {@code ZKLAB} names, or this jar's, or else that on the PATH. */
    static synchronized String zklab() {
        if (zklab.isEmpty()) {
            zklab = Programs.class.getResource(RESOURCES + "zklab") == null ? "zklab" : unpack();
        }
        return zklab;
    }

    /** Returns false on another system than Linux, or if the only programs are for another CPU. */
    static boolean canRun() {
        if (!System.getProperty("os.name").equals("Linux")) {
            return false;
        }
        return Programs.class.getResource("bin/") == null
                || !zklab().equals("zklab")
                || Stream.of(System.getenv().getOrDefault("PATH", "").split(":"))
                        .anyMatch(directory -> Files.isExecutable(Path.of(directory, "zklab")));
    }

    /** Describes the platform on which {@link #canRun} returns false. */
    static String unsupportedPlatform() {
        return "zklab is not available for " + System.getProperty("os.name") + " on " + System.getProperty("os.arch");
    }

    private static String unpack() {
        try {
            Path dir = Files.createTempDirectory("zklab-programs-").toAbsolutePath();
            dir.toFile().deleteOnExit();
            for (String name : List.of("zkd", "zklab")) {
                Path file = dir.resolve(name);
                file.toFile().deleteOnExit();
                try (InputStream content = Programs.class.getResourceAsStream(RESOURCES + name)) {
                    Files.copy(content, file);
                }
                Files.setPosixFilePermissions(file, PosixFilePermissions.fromString("rwx------"));
                if (!Files.isExecutable(file)) {
                    throw new IOException(dir + " does not allow executable files");
                }
            }
            return dir.resolve("zklab").toString();
        } catch (IOException e) {
            throw new UncheckedIOException(
                    "failed to unpack zklab; set java.io.tmpdir to another directory", e);
        }
    }
}
