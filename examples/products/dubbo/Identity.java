package example;

public interface Identity {
    int number();
}
