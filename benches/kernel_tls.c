// What kernel TLS would save when a long value is sent: CPU time of the sender per value, over loopback.
//
//     cc -O2 benches/kernel_tls.c -o target/kernel_tls -lcrypto && target/kernel_tls
//
// All ways make the same records (TLS 1.3, AES-256-GCM), which is checked. "user" does what rustls does: it
// copies the plaintext into a record, encrypts it there and copies that to the output. Needs the module `tls`.

#include <arpa/inet.h>
#include <linux/tls.h>
#include <netinet/tcp.h>
#include <openssl/evp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { RECORD = 1 << 14, HEADER = 5, TAG = 16, VALUE_MAX = 1000000, ROUND_BYTES = 4000000 };
enum way { PLAIN, USER, KERNEL };

static unsigned char value[VALUE_MAX], wire[VALUE_MAX + VALUE_MAX / 256];
// Key and nonce are zeroes.
static const struct tls12_crypto_info_aes_gcm_256 keys = {.info = {TLS_1_3_VERSION, TLS_CIPHER_AES_GCM_256}};
static EVP_CIPHER_CTX *cipher;

static void require(int holds, const char *what) {
    if (!holds) perror(what), exit(1);
}

// Encrypts a value into `wire`; returns the length of its records.
static size_t seal(size_t bytes, unsigned long *sequence) {
    static unsigned char record[HEADER + RECORD + 1 + TAG] = {23, 3, 3};
    size_t end = 0;
    for (size_t at = 0; at < bytes; at += RECORD, ++*sequence) {
        int part = bytes - at < RECORD ? bytes - at : RECORD, body = part + 1 + TAG, done;
        unsigned char nonce[12] = {[10] = *sequence >> 8, [11] = *sequence}, *text = record + HEADER;
        record[3] = body >> 8, record[4] = body;
        memcpy(text, value + at, part);
        text[part] = 23;
        EVP_EncryptInit_ex(cipher, NULL, NULL, NULL, nonce);
        EVP_EncryptUpdate(cipher, NULL, &done, record, HEADER);
        EVP_EncryptUpdate(cipher, text, &done, text, part + 1);
        EVP_EncryptFinal_ex(cipher, text, &done);
        EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_GCM_GET_TAG, TAG, text + part + 1);
        memcpy(wire + end, record, HEADER + body);
        end += HEADER + body;
    }
    return end;
}

// Reads to the end; fails if the first record is not the expected one.
static void receive(int socket, enum way way) {
    static unsigned char buffer[1 << 18];
    size_t bytes = way == PLAIN ? RECORD : seal(RECORD, &(unsigned long){0});
    int is_right = recv(socket, buffer, bytes, MSG_WAITALL) == (ssize_t)bytes;
    is_right &= !memcmp(buffer, way == PLAIN ? value : wire, bytes);
    while (read(socket, buffer, sizeof buffer) > 0) {}
    _exit(!is_right);
}

static double micros(void) {
    struct timespec time;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
    return time.tv_sec * 1e6 + time.tv_nsec / 1e3;
}

static double measure(enum way way, size_t bytes) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0), sender = socket(AF_INET, SOCK_STREAM, 0), status;
    require(!bind(listener, (void *)&address, sizeof address) && !listen(listener, 1), "listen");
    getsockname(listener, (void *)&address, &(socklen_t){sizeof address});
    require(!connect(sender, (void *)&address, sizeof address), "connect");
    if (!fork()) close(sender), receive(accept(listener, NULL, NULL), way);
    if (way == KERNEL) {
        require(!setsockopt(sender, IPPROTO_TCP, TCP_ULP, "tls", 3), "the module tls");
        require(!setsockopt(sender, SOL_TLS, TLS_TX, &keys, sizeof keys), "TLS_TX");
    }
    unsigned long sequence = 0, count = ROUND_BYTES / bytes;
    double begun = micros();
    for (unsigned long left = count; left > 0; left--) {
        size_t length = way == USER ? seal(bytes, &sequence) : bytes;
        require(send(sender, way == USER ? wire : value, length, 0) == (ssize_t)length, "send");
    }
    double took = micros() - begun;
    close(sender), close(listener);
    require(wait(&status) > 0 && status == 0, "the receiver got other records");
    return took / count;
}

int main(void) {
    memset(value, 'v', sizeof value);
    cipher = EVP_CIPHER_CTX_new();
    require(EVP_EncryptInit_ex(cipher, EVP_aes_256_gcm(), NULL, keys.key, NULL), "AES-GCM");
    const size_t lengths[] = {RECORD, 100000, VALUE_MAX};
    for (int row = 0; row < 9; row++) {
        size_t bytes = lengths[row / 3];
        double plain = measure(PLAIN, bytes), user = measure(USER, bytes), kernel = measure(KERNEL, bytes);
        printf("%7zu B: plain %.1f us, user %.1f us, kernel %.1f us: %.2f x\n", bytes, plain, user, kernel, kernel / user);
    }
}
