/* A stand-in for the CUDA driver, with four cards. Their UUIDs depend on $DEVICES, so each test has a machine of its own. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { CARD_COUNT = 4, NO_DEVICE = 100 };
static int visible[CARD_COUNT], visible_count;
int sticky_error;

int cuInit(unsigned flags) {
    const char *listed = getenv("CUDA_VISIBLE_DEVICES");
    char *entries = strdup(listed ? listed : "0,1,2,3");
    for (char *entry = strtok(entries, ","); entry && visible_count < CARD_COUNT; entry = strtok(NULL, ",")) {
        /* A UUID may be abbreviated. That of card 2 starts with GPU-02. */
        unsigned card = CARD_COUNT;
        sscanf(entry, strncmp(entry, "GPU-", 4) ? "%u" : "GPU-%2x", &card);
        if (card >= CARD_COUNT) break;
        visible[visible_count++] = card;
    }
    free(entries);
    return visible_count ? 0 : NO_DEVICE;
}

int cuDeviceGetCount(int *count) {
    *count = visible_count;
    return 0;
}

int cuDeviceGet(int *device, int ordinal) {
    *device = ordinal;
    return 0;
}

int cuDeviceGetUuid_v2(unsigned char uuid[16], int device) {
    unsigned long long machine = 0;
    for (const char *at = getenv("DEVICES"); *at; at++) machine = machine * 131 + *at;
    memset(uuid, 0, 16);
    uuid[0] = visible[device];
    memcpy(uuid + 8, &machine, 8);
    return 0;
}

int cuCtxSynchronize(void) { return sticky_error; }
