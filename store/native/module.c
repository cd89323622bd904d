/* C implementations of the store's hottest loops. Each has a Python twin, which is the reference implementation.
 *
 *     scan       locate the records of a batch, or only validate them           store/records/batches.py
 *     scan_batches   locate the records of many batches in one buffer           store/records/batches.py
 *     list_batches   check the CRCs of many batches, and list their headers     store/records/batch_lists.py
 *     scan_headers   locate the names and values of many records' headers       store/records/headers.py
 *     encode     encode records for a batch, with pre-encoded headers           store/records/batches.py
 *     pick_records   copy parts of some records of a batch                      store/records/picker.py
 *     retime     replace the timestamps of encoded records                      store/records/retiming.py
 *     extract    decode fields of JSON values, following `plan_fields`          store/decoding/json_fields.py
 *     row_crcs, header_crcs   compute the CRC-32 of each row's parts            store/runs/format.py
 *     mix        mix a column of integers into each row's digest                store/runs/format.py
 *     classify   find the tick that emits each event                            store/index/tick_emission.py
 *     sum_tree   sum doubles with their rounding error                          store/model/summaries.py
 *     join       concatenate byte ranges of a buffer                            store/model/byte_spans.py
 *     find_text  find the byte ranges that contain a text                       store/model/byte_spans.py
 *     split      copy byte ranges of a buffer into a list                       store/model/byte_spans.py
 *     pages      locate the pages of a column in a Parquet file                 store/runs/parquet_pages.py
 *     decode_pages   decode the pages of a Parquet column                       store/runs/parquet_pages.py
 *     plain_spans    locate the strings of a Parquet page                       store/runs/dictionary_pages.py
 *     sum_up     compute sums, minimum and maximum of column segments           store/model/segment_sums.py
 *     sum_column the same for an entire column                                  store/model/segment_sums.py
 *     sum_leaves merge the aggregates of leaves of the time index               store/index/leaves.py
 *
 * `check_header`, `bound_times` and `check_batch` validate a small produced batch (store/records/batches.py).
 * `decode_produce` and `encode_produce` convert the messages of Kafka's Produce API (gateway/wire/compiled_produce.py).
 * `read_tail` joins the last batches of a partition (store/records/offset_index.py).
 * `slice_topics` splits a Fetch request (gateway/wire/sliced_fetch.py).
 * `fill_masks` evaluates query conditions on blocks (store/runs/predicate_masks.py).
 * `StringTable` is the dictionary of a string column, whose strings `expand_strings`, `measure_texts` and
 * `hash_strings` read (store/model/dictionaries.py).
 * `find_points`, `convert_points` and `append_times` read InfluxDB line protocol (store/decoding/line_protocol.py).
 * `sort_series` sorts the tags of a point (store/encoding/point_identities.py).
 * `plan_binary` lets `extract` and `read_documents` decode Avro and Protobuf (store/decoding/compiled_plans.py).
 * `digest_records`, `make_search` and `add_digests` find repeated records (store/records/digests.py).
 * `format_rows` writes Arrow columns as JSON or CSV (gateway/http/python_rows.py).
 * `encode_data_rows` writes them as PostgreSQL's DataRow messages (gateway/postgres/rows.py).
 *
 * `newest_rows` finds the newest row of each key, and `keep_latest` and `find_oldest` maintain the latest event of each
 * group (store/model/newest_rows.py). `merge_rows` copies rows of several blocks in event order
 * (store/model/merged_rows.py).
 *
 * `fold_groups` and `number_groups` compute grouped window aggregates (store/aggregation/fold.py, group_index.py).
 *
 * These functions only report that input is invalid. The Python twin then reads the same bytes and raises the specific
 * error. `store/kernel.py` chooses between the two, and uses only Python if the extension was not built.
 *
 * Untrusted bytes are read through a bounds-checked Cursor, and no length or count in them determines an allocation.
 * Short calls keep the GIL, because the event loop makes many of them and would have to wait to reacquire it after
 * each. Calls that read more than `TURN_BYTES` release it.
 *
 * The module uses the limited API of Python 3.14, so one binary serves all later versions.
 */
#include "kernel.h"

static PyMethodDef FUNCTIONS[] = {
    {"scan", kernel_scan, METH_VARARGS, NULL},
    {"scan_batches", kernel_scan_batches, METH_VARARGS, NULL},
    {"list_batches", kernel_list_batches, METH_VARARGS, NULL},
    {"scan_plain", kernel_scan_plain, METH_O, NULL},
    {"scan_headers", kernel_scan_headers, METH_VARARGS, NULL},
    {"check_header", kernel_check_header, METH_O, NULL},
    {"check_batch", (PyCFunction)(void (*)(void))kernel_check_batch, METH_FASTCALL, NULL},
    {"read_tail", (PyCFunction)(void (*)(void))kernel_read_tail, METH_FASTCALL, NULL},
    {"slice_topics", kernel_slice_topics, METH_VARARGS, NULL},
    {"bound_times", kernel_bound_times, METH_O, NULL},
    {"decode_produce", kernel_decode_produce, METH_VARARGS, NULL},
    {"encode_produce", kernel_encode_produce, METH_VARARGS, NULL},
    {"pick_records", kernel_pick_records, METH_VARARGS, NULL},
    {"encode", kernel_encode, METH_VARARGS, NULL},
    {"retime", kernel_retime, METH_VARARGS, NULL},
    {"plan_fields", kernel_plan_fields, METH_VARARGS, NULL},
    {"extract", kernel_extract, METH_VARARGS, NULL},
    {"plan_binary", kernel_plan_binary, METH_VARARGS, NULL},
    {"read_documents", kernel_read_documents, METH_VARARGS, NULL},
    {"row_crcs", kernel_row_crcs, METH_VARARGS, NULL},
    {"header_crcs", kernel_header_crcs, METH_VARARGS, NULL},
    {"fill_masks", kernel_fill_masks, METH_VARARGS, NULL},
    {"mix", kernel_mix, METH_VARARGS, NULL},
    {"classify", kernel_classify, METH_VARARGS, NULL},
    {"sum_tree", kernel_sum_tree, METH_O, NULL},
    {"join", kernel_join, METH_VARARGS, NULL},
    {"find_text", kernel_find_text, METH_VARARGS, NULL},
    {"split", kernel_split, METH_VARARGS, NULL},
    {"digest_records", (PyCFunction)(void (*)(void))kernel_digest_records, METH_FASTCALL, NULL},
    {"make_search", kernel_make_search, METH_O, NULL},
    {"add_digests", (PyCFunction)(void (*)(void))kernel_add_digests, METH_FASTCALL, NULL},
    {"format_rows", kernel_format_rows, METH_VARARGS, NULL},
    {"encode_data_rows", kernel_encode_data_rows, METH_VARARGS, NULL},
    {"find_points", kernel_find_points, METH_VARARGS, NULL},
    {"convert_points", kernel_convert_points, METH_VARARGS, NULL},
    {"append_times", kernel_append_times, METH_VARARGS, NULL},
    {"sort_series", kernel_sort_series, METH_O, NULL},
    {"expand_strings", kernel_expand_strings, METH_VARARGS, NULL},
    {"measure_texts", kernel_measure_texts, METH_VARARGS, NULL},
    {"hash_strings", kernel_hash_strings, METH_VARARGS, NULL},
    {"newest_rows", kernel_newest_rows, METH_VARARGS, NULL},
    {"keep_latest", kernel_keep_latest, METH_VARARGS, NULL},
    {"find_oldest", kernel_find_oldest, METH_VARARGS, NULL},
    {"merge_rows", kernel_merge_rows, METH_VARARGS, NULL},
    {"pages", kernel_pages, METH_VARARGS, NULL},
    {"decode_pages", kernel_decode_pages, METH_VARARGS, NULL},
    {"plain_spans", kernel_plain_spans, METH_VARARGS, NULL},
    {"sum_up", kernel_sum_up, METH_VARARGS, NULL},
    {"sum_column", kernel_sum_column, METH_VARARGS, NULL},
    {"sum_leaves", kernel_sum_leaves, METH_VARARGS, NULL},
    {"fold_groups", kernel_fold_groups, METH_VARARGS, NULL},
    {"number_groups", kernel_number_groups, METH_VARARGS, NULL},
    {0},
};

static PyModuleDef_Slot SLOTS[] = {{Py_mod_exec, add_table_type}, {0}};

static struct PyModuleDef MODULE = {PyModuleDef_HEAD_INIT, .m_name = "_kernel", .m_methods = FUNCTIONS,
                                    .m_slots = SLOTS};

PyMODINIT_FUNC PyInit__kernel(void) {
    prepare_crc();
    return prepare_produce_messages() ? PyModuleDef_Init(&MODULE) : NULL;
}
