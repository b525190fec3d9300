// The files of `chunkctl ui`, from Sources/Tools/ControlTool/UI/Page.
//
// They are embedded in C because SwiftPM's `embedInCode` generates array literals, which compile slowly.
#pragma once

// Returns the text of the file with this name, or NULL.
const char *chunkd_page_file(const char *name);
