package zklab;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.JarURLConnection;
import java.net.URLConnection;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.List;
import java.util.stream.Stream;

/** Locates the zklab program, which runs the zkd next to it. */
final class Programs {
    private static final String RESOURCES =
            "bin/" + System.getProperty("os.name") + "-" + System.getProperty("os.arch") + "/";
    private static final List<String> NAMES = List.of("zkd", "zklab");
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

    /** Unpacks the programs into the user's cache, or else into a directory for this JVM only. */
    private static String unpack() {
        try {
            return unpackInto(cacheDirectory());
        } catch (IOException e) {
            // A build in a container may have no home directory, or a read-only one.
        }
        try {
            Path dir = Files.createTempDirectory("zklab-programs-").toAbsolutePath();
            dir.toFile().deleteOnExit();
            NAMES.forEach(name -> dir.resolve(name).toFile().deleteOnExit());
            return unpackInto(dir);
        } catch (IOException e) {
            throw new UncheckedIOException(
                    "failed to unpack zklab; set java.io.tmpdir to another directory", e);
        }
    }

    /** Creates and returns the directory that is named after the checksums of this jar's programs. */
    private static Path cacheDirectory() throws IOException {
        String variable = System.getenv().getOrDefault("XDG_CACHE_HOME", "");
        Path cache = variable.isEmpty() ? Path.of(System.getProperty("user.home"), ".cache") : Path.of(variable);
        StringBuilder directory = new StringBuilder("zklab/programs");
        for (String name : NAMES) {
            URLConnection resource = Programs.class.getResource(RESOURCES + name).openConnection();
            if (!cache.isAbsolute() || !(resource instanceof JarURLConnection)) {
                throw new IOException("the programs cannot be cached");
            }
            directory.append('-').append(Long.toHexString(((JarURLConnection) resource).getJarEntry().getCrc()));
        }
        return Files.createDirectories(cache.resolve(directory.toString()));
    }

    /** Unpacks the programs that a directory lacks, and returns the path of zklab. */
    private static String unpackInto(Path dir) throws IOException {
        for (String name : NAMES) {
            Path file = dir.resolve(name);
            URLConnection resource = Programs.class.getResource(RESOURCES + name).openConnection();
            // A crash of the host may have truncated the file.
            if (Files.exists(file) && Files.size(file) != resource.getContentLengthLong()) {
                Files.delete(file);
            }
            if (!Files.exists(file)) {
                install(resource, file);
            }
            if (!Files.isExecutable(file)) {
                throw new IOException(dir + " does not allow executable files");
            }
        }
        return dir.resolve("zklab").toString();
    }

    /** Creates a complete program at once, and keeps one that another JVM may be running. */
    private static void install(URLConnection resource, Path file) throws IOException {
        Path partial = Files.createTempFile(file.getParent(), "partial-", "");
        try (InputStream content = resource.getInputStream()) {
            Files.copy(content, partial, StandardCopyOption.REPLACE_EXISTING);
            Files.setPosixFilePermissions(partial, PosixFilePermissions.fromString("rwx------"));
            Files.move(partial, file);
        } catch (FileAlreadyExistsException e) {
            // Another JVM has unpacked the same program.
        } finally {
            Files.deleteIfExists(partial);
        }
    }
}
