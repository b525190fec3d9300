#include "CWebPage.h"

#include <string.h>

#pragma clang diagnostic ignored "-Wc23-extensions"

// clang-format off
static const struct {
    const char *name;
    const unsigned char *text;
} files[] = {
    {"index.html", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/index.html" suffix(, 0)
    }},
    {"style.css", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/style.css" suffix(, 0)
    }},
    {"icon.svg", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/icon.svg" suffix(, 0)
    }},
    {"app.js", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/app.js" suffix(, 0)
    }},
    {"dom.js", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/dom.js" suffix(, 0)
    }},
    {"format.js", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/format.js" suffix(, 0)
    }},
    {"traffic.js", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/traffic.js" suffix(, 0)
    }},
    {"nodes.js", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/nodes.js" suffix(, 0)
    }},
    {"images.js", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/images.js" suffix(, 0)
    }},
    {"reads.js", (const unsigned char[]){
        #embed "../../Tools/ControlTool/UI/Page/reads.js" suffix(, 0)
    }},
};
// clang-format on

const char *chunkd_page_file(const char *name) {
    for (size_t i = 0; i < sizeof files / sizeof files[0]; i++) {
        if (strcmp(files[i].name, name) == 0) {
            return (const char *)files[i].text;
        }
    }
    return NULL;
}
