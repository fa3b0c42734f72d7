// Sends one request over and over, one at a time on each connection: the same load for servers of any protocol.
//
//     repeat PORT CONNECTIONS SECONDS REQUEST ENDING
//
// An answer is whole when it ends with ENDING. Prints the number of answers and the seconds that they took.

#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

struct connection {
    int socket;
    size_t bytes;
    char answer[1024];
};

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void ask(struct connection *connection, const char *request) {
    connection->bytes = 0;
    if (send(connection->socket, request, strlen(request), 0) != (ssize_t)strlen(request)) err(1, "send");
}

int main(int count, char **words) {
    if (count != 6) errx(2, "usage: repeat PORT CONNECTIONS SECONDS REQUEST ENDING");
    struct sockaddr_in address = {AF_INET, htons(atoi(words[1])), {htonl(INADDR_LOOPBACK)}, {0}};
    const char *request = words[4], *ending = words[5];
    size_t ending_bytes = strlen(ending);
    int poll = epoll_create1(0), yes = 1;
    for (int left = atoi(words[2]); left > 0; left--) {
        struct connection *it = calloc(1, sizeof *it);
        it->socket = socket(AF_INET, SOCK_STREAM, 0);
        setsockopt(it->socket, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
        if (connect(it->socket, (struct sockaddr *)&address, sizeof address)) err(1, "connect");
        if (epoll_ctl(poll, EPOLL_CTL_ADD, it->socket, &(struct epoll_event){EPOLLIN, {it}})) err(1, "epoll");
        ask(it, request);
    }
    long answers = 0;
    double begun = now(), end = begun + atof(words[3]);
    while (now() < end) {
        struct epoll_event events[256];
        int ready = epoll_wait(poll, events, 256, 5000);
        if (ready <= 0) errx(1, "no answer ends as expected");
        for (int at = 0; at < ready; at++) {
            struct connection *it = events[at].data.ptr;
            ssize_t bytes = recv(it->socket, it->answer + it->bytes, sizeof it->answer - it->bytes, 0);
            if (bytes <= 0) errx(1, "the connection has ended, or the answer is too long");
            it->bytes += bytes;
            if (it->bytes >= ending_bytes && !memcmp(it->answer + it->bytes - ending_bytes, ending, ending_bytes)) {
                answers++;
                ask(it, request);
            }
        }
    }
    printf("%ld %f\n", answers, now() - begun);
}
