/* Fails each positional read that touches the block at OFFSET of the file INODE on DEVICE. */
#define _GNU_SOURCE
#include <errno.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int fd, void *into, size_t count, off64_t at) {
    struct stat file;
    int is_bad_file = fstat(fd, &file) == 0 && file.st_dev == DEVICE && file.st_ino == INODE;
    if (is_bad_file && at < OFFSET + 4096 && at + (off64_t)count > OFFSET) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_pread64, fd, into, count, at);
}
