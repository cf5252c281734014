/* Linked into the static programs. Without it, the C library would load the modules that the host's nsswitch.conf names.
 * Those belong to another C library, and can crash the program. `files` and `dns` are built in. */
#include <nss.h>

__attribute__((constructor)) static void use_built_in_services(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("services", "files");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
}
