package zklab;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;

/** Forwards connections to a lab's node from an address that the lab cannot open itself. */
final class PortForwarder {
    private final InetSocketAddress address;
    private final InetSocketAddress node;
    private ServerSocket listener;
    private Thread acceptor;

    /** {@code node} has the form HOST:PORT. */
    PortForwarder(InetSocketAddress address, String node) {
        this.address = address;
        int colon = node.lastIndexOf(':');
        this.node = new InetSocketAddress(node.substring(0, colon), Integer.parseInt(node.substring(colon + 1)));
    }

    /** Opens the port unless it is open. */
    void open() throws IOException {
        if (listener != null) {
            return;
        }
        ServerSocket opened = new ServerSocket();
        try {
            opened.setReuseAddress(true);
            opened.bind(address);
        } catch (IOException e) {
            opened.close();
            throw new IOException("failed to listen on " + address + ": " + e.getMessage(), e);
        }
        listener = opened;
        acceptor = startThread(() -> accept(opened));
    }

    /** Closes the port. The connections end when the node closes them. */
    void close() throws IOException {
        if (listener == null) {
            return;
        }
        listener.close();
        listener = null;
        try {
            // The port is free only when the thread has left `accept`.
            acceptor.join();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private void accept(ServerSocket opened) {
        while (!opened.isClosed()) {
            try {
                Socket client = opened.accept();
                startThread(() -> serve(client));
            } catch (IOException e) {
                // The port was closed, or a client has given up.
            }
        }
    }

    private void serve(Socket client) {
        try (client; Socket server = new Socket(node.getAddress(), node.getPort())) {
            startThread(() -> copy(client, server));
            copy(server, client);
        } catch (IOException e) {
            // The node is down, which the client sees as a closed connection.
        }
    }

    private static void copy(Socket from, Socket to) {
        try {
            to.setTcpNoDelay(true);
            try {
                from.getInputStream().transferTo(to.getOutputStream());
            } finally {
                to.shutdownOutput();
            }
        } catch (IOException e) {
            // One side has closed the connection.
        }
    }

    private static Thread startThread(Runnable task) {
        Thread thread = new Thread(task, "zklab-port-forwarder");
        thread.setDaemon(true);
        thread.start();
        return thread;
    }
}
