/* The source of values with which `extract` in `json_fields.c` decodes Avro and Protobuf instead of JSON. */
#pragma once
#include "json_syntax.h"

typedef struct BinarySource BinarySource;

/* A cell or a step takes about as long as reading this many bytes, although the record may have no bytes for it. */
enum { STEP_TURN_BYTES = 8 };

#pragma GCC visibility push(hidden)
/* Open `store.decoding.compiled_plans.BinaryRows`, or return NULL with an exception set. */
BinarySource *open_binary(PyObject *binary_rows, Py_ssize_t rows, int field_count);
/* Return a value for each field, or NULL if the row is declined or an exception is set. The values are valid until the
 * next call, and `text_bytes` is the size of the longest one. The row's steps are added to `turn_bytes`. */
const Value *read_binary(BinarySource *source, Py_ssize_t row, Cursor record, Py_ssize_t *text_bytes,
                         Py_ssize_t *turn_bytes);
void close_binary(BinarySource *source);
#pragma GCC visibility pop
