#include <stdint.h>

// The name contains the version of ICU that comes with Swift 6.3. With another version this table has no effect and the
// programs are large, which Tests/Packaging/check-packages notices.
#define TABLE icudt76_dat

// The layout is struct ICU_Data_Header of ICU's stubdata.cpp: a "ToCP" table without entries.
extern const struct table {
    uint16_t header_size;
    uint8_t magic[2];
    struct {
        uint16_t size, reserved;
        uint8_t is_big_endian, charset, char_size, reserved_byte, format[4], format_version[4], data_version[4];
    } info;
    char padding[8];
    uint32_t count, reserved;
    int no_data[4];
} TABLE;

_Alignas(16) const struct table TABLE = {
    .header_size = 32,
    .magic = {0xDA, 0x27},
    .info = {.size = 20, .char_size = 2, .format = {'T', 'o', 'C', 'P'}, .format_version = {1}},
};
