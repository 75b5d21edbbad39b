/* Preloaded into the processes of a cluster, this breaks the binaries that `kontiki upgrade` brings, before their main().
 *
 * The file that $SABOTAGE_FILE names holds "COMMAND STAGE FAULT", for example "agent trial crash". */

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

__attribute__((constructor)) static void sabotage(int argc, char **argv) {
    const char *role = getenv("KONTIKI_UPGRADE");
    const char *path = getenv("SABOTAGE_FILE");
    FILE *file = role && path && argc > 1 ? fopen(path, "r") : NULL;
    if (!file) {
        return;
    }
    char command[16], stage[16], fault[16];
    int n_words = fscanf(file, "%15s %15s %15s", command, stage, fault);
    fclose(file);
    if (n_words != 3 || strcmp(command, argv[1]) != 0 || strcmp(stage, role) != 0) {
        return;
    }
    if (strcmp(fault, "hang") == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        fputs("sabotage: hanging\n", stderr);
        pause();
    }
    fputs("sabotage: cannot start\n", stderr);
    _exit(3);
}
