// Uploads a file in parts that fit the API's size limit. The node determines where each part ends, so that no record is
// split.

import { NetworkError, callApi } from "./api.js";

const PART_BYTES = 4 << 20, FIRST_BYTES = 1 << 20, SINGLE_UPLOAD_BYTES_MAX = 16 << 20, RECORDS = 100_000;
const TYPES = { table: "text/csv", json: "application/json", "line protocol": "text/plain", parquet: "application/vnd.apache.parquet", arrow: "application/vnd.apache.arrow.file", workbook: "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet" };
export const CODE_PAGES = ["utf-8", "windows-1252", "windows-1250", "windows-1251", "iso-8859-15", "shift_jis", "gbk", "euc-kr"];

const toBlob = (stream) => new Response(stream).blob();
const startsWith = (head, ...marks) => marks.every((mark, index) => head[index] === mark);

/** Open a file as {blob, name, codePage}, decompressing gzip and converting text to UTF-8. */
export async function openFile(file, codePage = "") {
  let blob = file, name = file.name;
  let head = new Uint8Array(await blob.slice(0, FIRST_BYTES).arrayBuffer());
  if (startsWith(head, 0x1f, 0x8b)) {
    blob = await toBlob(blob.stream().pipeThrough(new DecompressionStream("gzip")));
    name = name.replace(/\.gz(ip)?$/i, "");
    head = new Uint8Array(await blob.slice(0, FIRST_BYTES).arrayBuffer());
  }
  const isText = !startsWith(head, 0x50, 0x41, 0x52, 0x31) && !startsWith(head, 0x41, 0x52, 0x52, 0x4f) && !startsWith(head, 0x50, 0x4b) && !startsWith(head, 0xd0, 0xcf) && !startsWith(head, 0x28, 0xb5) && !startsWith(head, 0xff, 0xff);
  if (!isText) return { blob, name, codePage: "" };
  // A mark overrides the choice, as it does on the node. The preview asks for the encoding if the text is not UTF-8.
  const found = findMarkedCodePage(head) || codePage || "utf-8";
  if (found !== "utf-8") blob = await convertToUtf8(blob, found);
  else if (startsWith(head, 0xef, 0xbb, 0xbf)) blob = blob.slice(3);
  return { blob, name, codePage: found };
}

/** Return the encoding that a byte order mark states, or "" if there is none. */
function findMarkedCodePage(head) {
  if (startsWith(head, 0xff, 0xfe, 0, 0) || startsWith(head, 0, 0, 0xfe, 0xff)) {
    throw new Error("Browsers cannot decode UTF-32. Save the file as UTF-8, or use the command timesplit load.");
  }
  if (startsWith(head, 0xff, 0xfe)) return "utf-16le";
  if (startsWith(head, 0xfe, 0xff)) return "utf-16be";
  return startsWith(head, 0xef, 0xbb, 0xbf) ? "utf-8" : "";
}

/** Convert a text to UTF-8. Invalid bytes are an error, because a decoder would otherwise replace them silently. */
async function convertToUtf8(blob, codePage) {
  const text = blob.stream().pipeThrough(new TextDecoderStream(codePage, { fatal: true }));
  try {
    return await toBlob(text.pipeThrough(new TextEncoderStream()));
  } catch (cause) {
    throw new Error(`The text is not valid ${codePage}. Correct the file, or open it again and choose another code page.`, { cause });
  }
}

const query = (params) => new URLSearchParams(Object.entries(params).filter(([, value]) => value !== "" && value !== null && value !== undefined));

/** Fetch the preview of the first part. */
export async function previewFirstPart({ blob, name }, params, signal) {
  const isLarge = blob.size > FIRST_BYTES, requestParams = { name, ...params };
  try {
    return await preview(blob.slice(0, FIRST_BYTES), { ...requestParams, part: isLarge ? "true" : "" }, signal);
  } catch (error) {
    // Some formats can only be read as a complete file.
    if (!isLarge || error.status !== 400) throw error;
    if (blob.size > SINGLE_UPLOAD_BYTES_MAX) throw new Error(`${error.message.replace(/\.$/, "")}. To load a file larger than ${SINGLE_UPLOAD_BYTES_MAX >> 20} MiB, run: timesplit load TOPIC ${name}`);
    return preview(blob, requestParams, signal);
  }
}

const preview = (body, params, signal) => callApi(`/preview?${query({ ...params, text_numbers: true })}`, { method: "POST", body: new Blob([body], { type: "application/octet-stream" }), signal });

const countLines = async (blob) => new Uint8Array(await blob.arrayBuffer()).reduce((count, byte) => count + (byte === 10), 0);

/** Convert a line number in a message from a line of the part to a line of the file. */
const shiftLineNumber = (text, shift) => text.replace(/\bline (\d+)/, (_, line) => `line ${Number(line) + shift}`);

/**
 * Yield each part as {body, seen, shift, done}, where `seen` is its preview and `done` is the fraction of the file read
 * so far. Stop after a part with ambiguities that the user must resolve.
 */
export async function* parts({ blob, name }, params, signal) {
  let at = 0, head = "", lines = 0, headLines = 0;
  for (;;) {
    const end = Math.min(blob.size, at + PART_BYTES), slice = blob.slice(at, end), hasMore = end < blob.size;
    if (at && !hasMore && slice.size < 100 && !(await slice.text()).trim()) return;
    const body = new Blob([head, slice]), shift = lines - headLines;
    let seen;
    try {
      seen = await preview(body, { name, ...params, part: hasMore ? "true" : "" }, signal);
    } catch (error) {
      error.message = shiftLineNumber(error.message, shift);
      throw error;
    }
    seen.questions.forEach((question) => { question.detail = shiftLineNumber(question.detail, shift); });
    const { part } = seen, headBytes = body.size - slice.size;
    const next = at + part.next - headBytes;
    yield { body: new Blob([part.head, body.slice(part.first, part.end), part.tail]), seen, shift, done: Math.min(1, next / blob.size) };
    if (part.is_last || seen.questions.length) return;
    lines += await countLines(blob.slice(at, next));
    head = part.head;
    headLines = head.split("\n").length - 1;
    at = next;
  }
}

const rejection = (violation) => new Error(`Nothing was stored. The topic would reject ${violation}.`);

/**
 * Validate the file without storing anything, and return the uploads as [{body, first, shift, count, times}]. Throw
 * if the topic would reject a record.
 */
export async function validateFile(source, { part, records }, params, { signal, onProgress }) {
  const found = [];
  if (!part) {
    const { violation, times, warnings = [] } = await preview(source.blob, { name: source.name, ...params }, signal);
    if (violation) throw rejection(violation);
    for (let first = 0; first < records; first += RECORDS) found.push({ body: source.blob, first, shift: 0, count: Math.min(RECORDS, records - first), times });
    return { uploads: found, questions: [], warnings };
  }
  const warnings = new Set();
  for await (const { body, seen, shift, done } of parts(source, params, signal)) {
    if (seen.questions.length) return { uploads: [], questions: seen.questions };
    if (seen.violation) throw rejection(shiftLineNumber(seen.violation, shift));
    if (seen.records) found.push({ body, first: 0, shift, count: seen.records, times: seen.times });
    seen.warnings?.forEach((text) => warnings.add(text));
    onProgress(done);
  }
  return { uploads: found, questions: [], warnings: [...warnings] };
}

/**
 * Upload one part and resolve to {stored, late, warnings}. Errors have line numbers relative to the entire file.
 */
export async function uploadPart(path, { body, first, shift, count }, format, params, signal) {
  const requestParams = query({ ...params, rows: `${first}-${first + Math.min(RECORDS, Math.max(1, count))}` });
  try {
    const { records, late_count: late = 0, duplicate_count: duplicates = 0, warnings = [] } = await callApi(`${path}/records?${requestParams}`, { method: "POST", body: new Blob([body], { type: TYPES[format] }), signal });
    const dropped = duplicates ? ["Some records repeat earlier ones. The topic's deduplicate.ms has dropped them, and they are not counted."] : [];
    return { stored: records.length - duplicates, late, warnings: [...warnings, ...dropped] };
  } catch (error) {
    error.message = shiftLineNumber(error.message, shift);
    error.stored = error.problem?.records?.filter(Boolean).length ?? 0;
    error.isOpen = error instanceof NetworkError || error.name === "AbortError" || error.status === 503 || error.status === 504;
    throw error;
  }
}
