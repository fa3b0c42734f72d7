// What users of hiredis do; everyday.py says how it is run. Answers are freed by the end of the process.
#include <assert.h>
#include <hiredis/hiredis.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { KEYS = 500 };

static redisReply *checked(redisContext *client, redisReply *reply) {
    if (!reply || reply->type == REDIS_REPLY_ERROR) {
        fprintf(stderr, "%s\n", reply ? reply->str : client->errstr);
        exit(1);
    }
    return reply;
}

#define ASK(client, ...) checked(client, redisCommand(client, __VA_ARGS__))

static redisReply *next(redisContext *client) {
    void *reply = NULL;
    redisGetReply(client, &reply);
    return checked(client, reply);
}

static int says(redisReply *reply, const char *text) { return reply->str && !strcmp(reply->str, text); }

static void pipeline(redisContext *client) {
    for (int i = 0; i < KEYS; i++) {
        redisAppendCommand(client, "SET key:%d %b", i, &i, sizeof i);
        redisAppendCommand(client, "GET key:%d", i);
    }
    for (int i = 0; i < KEYS; i++) {
        assert(says(next(client), "OK"));
        redisReply *value = next(client);
        assert(value->len == sizeof i && !memcmp(value->str, &i, sizeof i));
    }
}

static void transaction(redisContext *client, redisContext *other) {
    for (int is_disturbed = 0; is_disturbed < 2; is_disturbed++) {
        ASK(client, "WATCH {t}a");
        if (is_disturbed) ASK(other, "SET {t}a 7");
        ASK(client, "MULTI");
        assert(says(ASK(client, "INCR {t}a"), "QUEUED") && says(ASK(client, "INCRBY {t}b 2"), "QUEUED"));
        redisReply *done = ASK(client, "EXEC");
        assert(is_disturbed ? done->type == REDIS_REPLY_NIL : done->elements == 2 && done->element[1]->integer == 2);
    }
    assert(says(ASK(client, "GET {t}b"), "2"));
}

static void expiry(redisContext *client) {
    ASK(client, "SET long v EX 900");
    ASK(client, "SET brief v PX 20");
    usleep(100 * 1000);
    assert(ASK(client, "TTL long")->integer > 600 && ASK(client, "GET brief")->type == REDIS_REPLY_NIL);
}

static void scan(redisContext *client) {
    char found[KEYS] = {0};
    const char *cursor = "0";
    do {
        redisReply *page = ASK(client, "SCAN %s MATCH key:*", cursor), *names = page->element[1];
        for (size_t i = 0; i < names->elements; i++) found[atoi(names->element[i]->str + strlen("key:"))] = 1;
        cursor = page->element[0]->str;
    } while (strcmp(cursor, "0"));
    assert(!memchr(found, 0, KEYS));
}

static void channels(redisContext *client, redisContext *subscriber) {
    assert(says(ASK(subscriber, "SUBSCRIBE news")->element[0], "subscribe"));
    assert(ASK(client, "PUBLISH news text")->integer == 1);
    assert(says(next(subscriber)->element[2], "text"));
}

int main(int count, char **arguments) {
    signal(SIGPIPE, SIG_IGN);
    redisContext *client = redisConnect("127.0.0.1", atoi(arguments[1]));
    redisContext *other = redisConnect("127.0.0.1", atoi(arguments[1]));
    assert(says(ASK(client, "PING"), "PONG"));
    pipeline(client);
    transaction(client, other);
    expiry(client);
    scan(client);
    channels(client, other);

    ASK(client, "SET lasting yes");
    puts("kill");
    fflush(stdout);
    getchar();
    assert(!redisCommand(client, "PING"));
    assert(redisReconnect(client) == REDIS_OK && redisReconnect(other) == REDIS_OK);
    channels(client, other);
    pipeline(client);
    redisReply *lasting = ASK(client, "GET lasting");
    puts(lasting->type == REDIS_REPLY_NIL ? "none" : lasting->str);
}
