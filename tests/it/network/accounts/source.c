/* A module for glibc's name service. It is the source NAME, and reads DIRECTORY/passwd and DIRECTORY/group. */
#include <errno.h>
#include <grp.h>
#include <nss.h>
#include <pwd.h>
#include <stdio.h>
#include <string.h>

#define JOIN(source, name) _nss_##source##_##name
#define OF(source, name) JOIN(source, name)
#define LOOKUP(name, database, next, key_type, matches)                                                            \
    enum nss_status OF(NAME, name)(key_type key, struct database *it, char *text, size_t size, int *error) {       \
        struct database *found;                                                                                    \
        FILE *file = fopen(DIRECTORY "/" #database, "re");                                                         \
        if (!file) return NSS_STATUS_UNAVAIL;                                                                      \
        int failure;                                                                                               \
        while (!(failure = next(file, it, text, size, &found)) && !(matches)) {}                                   \
        fclose(file);                                                                                              \
        if (!failure) return NSS_STATUS_SUCCESS;                                                                   \
        *error = failure;                                                                                          \
        return failure == ERANGE ? NSS_STATUS_TRYAGAIN : NSS_STATUS_NOTFOUND;                                      \
    }

LOOKUP(getpwnam_r, passwd, fgetpwent_r, const char *, !strcmp(it->pw_name, key))
LOOKUP(getpwuid_r, passwd, fgetpwent_r, uid_t, it->pw_uid == key)
LOOKUP(getgrnam_r, group, fgetgrent_r, const char *, !strcmp(it->gr_name, key))
LOOKUP(getgrgid_r, group, fgetgrent_r, gid_t, it->gr_gid == key)
