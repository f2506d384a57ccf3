// Names the error codes of HTTP/2 (RFC 9113, 7) for the log.

const names: readonly string[] = [
  ...['NO_ERROR', 'PROTOCOL_ERROR', 'INTERNAL_ERROR', 'FLOW_CONTROL_ERROR', 'SETTINGS_TIMEOUT'],
  ...['STREAM_CLOSED', 'FRAME_SIZE_ERROR', 'REFUSED_STREAM', 'CANCEL', 'COMPRESSION_ERROR'],
  ...['CONNECT_ERROR', 'ENHANCE_YOUR_CALM', 'INADEQUATE_SECURITY', 'HTTP_1_1_REQUIRED'],
]

/** Describes an RST_STREAM frame from a task. */
export function describeReset(code: number): string {
  return `the task reset the HTTP/2 stream with ${names[code] ?? 'an unknown error code'}`
}
