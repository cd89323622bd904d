/* Decodes ordinary Produce requests and encodes successful Produce responses, in versions 3 to 13. The Python twins are
 * generated (`gateway/wire/messages/produce.py`). They handle everything else: tagged fields, error details, very large
 * messages and invalid input. `gateway/wire/compiled_produce.py` combines the two. */
#include "kernel.h"

enum { OLDEST = 3, LOG_START_FROM = 5, ERROR_DETAILS_FROM = 8, FLEXIBLE_FROM = 9, TOPIC_ID_FROM = 13, NEWEST = 13 };
enum { UUID_BYTES = 16, ELEMENTS_MAX = 1024, RESPONSE_BYTES_MAX = 40960 };

static bool check_version(int version) {
    if (version < OLDEST || version > NEWEST) PyErr_Format(PyExc_ValueError, "unsupported version %d", version);
    return !PyErr_Occurred();
}

/* Return the result. Without one, return None for the Python twin, unless an exception is set. */
static PyObject *or_none(PyObject *result) { return result || PyErr_Occurred() ? result : Py_NewRef(Py_None); }

/* Requests. These functions return NULL or false without an exception if the Python twin must decide. */

typedef struct {
    Cursor from;
    PyObject *frame, *request_type, *topic_type, *partition_type;
    const uint8_t *start;
    int version, elements_left;
} Decoder;

/* Read a length or a count, which is -1 for null and never exceeds the remaining bytes. */
static bool read_length(Decoder *decoder, int legacy_bytes, int64_t *length) {
    Cursor *from = &decoder->from;
    if (decoder->version < FLEXIBLE_FROM) {
        if (!read_fixed(from, legacy_bytes, length)) return false;
    } else {
        *length = -1;
        for (int shift = 0, byte = 0x80; byte & 0x80; shift += 7) {
            if (shift > 21 || (byte = take(from)) == END) return false;
            *length += (int64_t)(byte & 0x7F) << shift;
        }
    }
    return *length >= -1 && *length <= from->end - from->at;
}

static bool read_no_tags(Decoder *decoder) { return decoder->version < FLEXIBLE_FROM || take_if(&decoder->from, 0); }

static PyObject *read_string(Decoder *decoder, bool is_nullable) {
    int64_t length;
    if (!read_length(decoder, 2, &length)) return NULL;
    if (length < 0) return is_nullable ? Py_NewRef(Py_None) : NULL;
    PyObject *text = PyUnicode_DecodeUTF8((const char *)decoder->from.at, length, NULL);
    if (!text && PyErr_ExceptionMatches(PyExc_UnicodeDecodeError)) PyErr_Clear();
    decoder->from.at += length;
    return text;
}

static PyObject *read_array(Decoder *decoder, PyObject *(*read_element)(Decoder *)) {
    int64_t count;
    if (!read_length(decoder, 4, &count) || count < 0 || count > decoder->elements_left) return NULL;
    decoder->elements_left -= (int)count;
    PyObject *list = PyList_New(0);
    while (list && count--) {
        PyObject *element = read_element(decoder);
        if (!element || PyList_Append(list, element)) Py_CLEAR(list);
        Py_XDECREF(element);
    }
    return list;
}

static PyObject *read_partition(Decoder *decoder) {
    int64_t index, length;
    if (!read_fixed(&decoder->from, 4, &index) || !read_length(decoder, 4, &length) || length < 0) return NULL;
    Py_ssize_t first = decoder->from.at - decoder->start;
    decoder->from.at += length;
    if (!read_no_tags(decoder)) return NULL;
    PyObject *records = PySequence_GetSlice(decoder->frame, first, first + length);
    return records ? PyObject_CallFunction(decoder->partition_type, "iN", (int)index, records) : NULL;
}

static PyObject *read_topic(Decoder *decoder) {
    static const uint8_t NO_ID[UUID_BYTES];
    const uint8_t *id = NO_ID;
    if (decoder->version >= TOPIC_ID_FROM) {
        if (decoder->from.end - decoder->from.at < UUID_BYTES) return NULL;
        id = decoder->from.at;
        decoder->from.at += UUID_BYTES;
    }
    PyObject *name = id == NO_ID ? read_string(decoder, false) : PyUnicode_FromString(""), *topic = NULL;
    PyObject *partitions = name ? read_array(decoder, read_partition) : NULL;
    if (partitions && read_no_tags(decoder))
        topic = PyObject_CallFunction(decoder->topic_type, "ONO", name,
                                      PyBytes_FromStringAndSize((const char *)id, UUID_BYTES), partitions);
    Py_XDECREF(partitions);
    Py_XDECREF(name);
    return topic;
}

static PyObject *read_request(Decoder *decoder) {
    int64_t acks = 0, timeout_ms = 0;
    PyObject *transactional_id = read_string(decoder, true), *topics = NULL, *request = NULL;
    if (transactional_id && read_fixed(&decoder->from, 2, &acks) && read_fixed(&decoder->from, 4, &timeout_ms))
        topics = read_array(decoder, read_topic);
    if (topics && read_no_tags(decoder))
        request =
            PyObject_CallFunction(decoder->request_type, "OiiO", transactional_id, (int)acks, (int)timeout_ms, topics);
    Py_XDECREF(topics);
    Py_XDECREF(transactional_id);
    return request;
}

PyObject *kernel_decode_produce(PyObject *module, PyObject *args) {
    Decoder decoder = {.elements_left = ELEMENTS_MAX};
    Py_ssize_t position;
    Py_buffer frame;
    PyObject *request = NULL;
    (void)module;
    if (!PyArg_ParseTuple(args, "O!niOOO:decode_produce", &PyMemoryView_Type, &decoder.frame, &position,
                          &decoder.version, &decoder.request_type, &decoder.topic_type, &decoder.partition_type) ||
        !check_version(decoder.version) || PyObject_GetBuffer(decoder.frame, &frame, PyBUF_SIMPLE))
        return NULL;
    if (position >= 0 && position < frame.len) {
        decoder.start = frame.buf;
        decoder.from = (Cursor){decoder.start + position, decoder.start + frame.len};
        request = read_request(&decoder);
    }
    PyObject *decoded = request ? Py_BuildValue("Nn", request, (Py_ssize_t)(decoder.from.at - decoder.start)) : NULL;
    PyBuffer_Release(&frame);
    return or_none(decoded);
}

/* Responses. These functions return false, with or without an exception, if the Python twin must decide. */

enum {
    RESPONSES, THROTTLE_TIME_MS, NODE_ENDPOINTS, NAME, TOPIC_ID, PARTITION_RESPONSES, INDEX, ERROR_CODE, BASE_OFFSET,
    LOG_APPEND_TIME_MS, LOG_START_OFFSET, RECORD_ERRORS, ERROR_MESSAGE, CURRENT_LEADER, FIELD_COUNT
};
static PyObject *FIELDS[FIELD_COUNT];

bool prepare_produce_messages(void) {
    static const char *const NAMES[FIELD_COUNT] = {
        "responses", "throttle_time_ms", "node_endpoints", "name", "topic_id", "partition_responses", "index",
        "error_code", "base_offset", "log_append_time_ms", "log_start_offset", "record_errors", "error_message",
        "current_leader"};
    for (int field = 0; field < FIELD_COUNT; field++)
        if (!FIELDS[field] && !(FIELDS[field] = PyUnicode_InternFromString(NAMES[field]))) return false;
    return true;
}

typedef struct {
    uint8_t *at, *end;
    int version;
} Encoder;

static bool write_bytes(Encoder *to, const void *bytes, Py_ssize_t count) {
    if (to->end - to->at < count) return false;
    memcpy(to->at, bytes, (size_t)count);
    to->at += count;
    return true;
}

static bool write_fixed(Encoder *to, int bytes, int64_t value) {
    if (to->end - to->at < bytes || (bytes < 8 && value >> (8 * bytes - 1) != value >> 63)) return false;
    while (bytes--) *to->at++ = (uint8_t)((uint64_t)value >> 8 * bytes);
    return true;
}

/* Write a length or a count, which is -1 for null. */
static bool write_length(Encoder *to, int legacy_bytes, Py_ssize_t length) {
    if (to->version < FLEXIBLE_FROM) return write_fixed(to, legacy_bytes, length);
    size_t rest = (size_t)(length + 1);
    for (; rest > 0x7F; rest >>= 7)
        if (!write_fixed(to, 1, (int64_t)(rest & 0x7F) - 0x80)) return false;
    return write_fixed(to, 1, (int64_t)rest);
}

static bool write_no_tags(Encoder *to) { return to->version < FLEXIBLE_FROM || write_fixed(to, 1, 0); }

static bool write_number(Encoder *to, int bytes, PyObject *message, int field) {
    PyObject *number = PyObject_GetAttr(message, FIELDS[field]);
    int64_t value = number ? PyLong_AsLongLong(number) : -1;
    Py_XDECREF(number);
    return (value != -1 || !PyErr_Occurred()) && write_fixed(to, bytes, value);
}

/* Return whether a field has its default: the empty tuple for an array, and otherwise None. */
static bool is_unset(PyObject *message, int field, bool is_array) {
    PyObject *value = PyObject_GetAttr(message, FIELDS[field]);
    bool is_default = value && (is_array ? PyTuple_CheckExact(value) && !PyTuple_Size(value) : value == Py_None);
    Py_XDECREF(value);
    return is_default;
}

static bool write_array(Encoder *to, PyObject *message, int field, bool (*write_element)(Encoder *, PyObject *)) {
    PyObject *list = PyObject_GetAttr(message, FIELDS[field]);
    Py_ssize_t count = list && PyList_CheckExact(list) ? PyList_Size(list) : -1;
    bool is_written = count >= 0 && write_length(to, 4, count);
    for (Py_ssize_t i = 0; is_written && i < count; i++) {
        PyObject *element = Py_XNewRef(PyList_GetItem(list, i));
        is_written = element && write_element(to, element);
        Py_XDECREF(element);
    }
    Py_XDECREF(list);
    return is_written;
}

static bool write_partition(Encoder *to, PyObject *partition) {
    return is_unset(partition, ERROR_MESSAGE, false) && is_unset(partition, RECORD_ERRORS, true) &&
           is_unset(partition, CURRENT_LEADER, false) && write_number(to, 4, partition, INDEX) &&
           write_number(to, 2, partition, ERROR_CODE) && write_number(to, 8, partition, BASE_OFFSET) &&
           write_number(to, 8, partition, LOG_APPEND_TIME_MS) &&
           (to->version < LOG_START_FROM || write_number(to, 8, partition, LOG_START_OFFSET)) &&
           (to->version < ERROR_DETAILS_FROM || (write_length(to, 4, 0) && write_length(to, 2, -1))) &&
           write_no_tags(to);
}

static bool write_topic(Encoder *to, PyObject *topic) {
    bool has_id = to->version >= TOPIC_ID_FROM, is_written = false;
    PyObject *identity = PyObject_GetAttr(topic, FIELDS[has_id ? TOPIC_ID : NAME]);
    if (identity && has_id) {
        is_written = PyBytes_CheckExact(identity) && PyBytes_Size(identity) == UUID_BYTES &&
                     write_bytes(to, PyBytes_AsString(identity), UUID_BYTES);
    } else if (identity) {
        Py_ssize_t bytes;
        const char *name = PyUnicode_AsUTF8AndSize(identity, &bytes);
        is_written = name && write_length(to, 2, bytes) && write_bytes(to, name, bytes);
    }
    Py_XDECREF(identity);
    return is_written && write_array(to, topic, PARTITION_RESPONSES, write_partition) && write_no_tags(to);
}

PyObject *kernel_encode_produce(PyObject *module, PyObject *args) {
    uint8_t encoded[RESPONSE_BYTES_MAX];
    Encoder to = {encoded, encoded + RESPONSE_BYTES_MAX, 0};
    PyObject *response;
    (void)module;
    if (!PyArg_ParseTuple(args, "Oi:encode_produce", &response, &to.version) || !check_version(to.version)) return NULL;
    if (is_unset(response, NODE_ENDPOINTS, true) && write_array(&to, response, RESPONSES, write_topic) &&
        write_number(&to, 4, response, THROTTLE_TIME_MS) && write_no_tags(&to))
        return PyBytes_FromStringAndSize((const char *)encoded, to.at - encoded);
    /* The Python twin meets the same invalid value, and names it. */
    if (PyErr_Occurred() && PyErr_ExceptionMatches(PyExc_Exception)) PyErr_Clear();
    return or_none(NULL);
}
