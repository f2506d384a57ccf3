// Removes possible passwords from the messages whose wording is fixed: those that releases up to 0.3.0
// have stored in revisions and still send as leaders or clients, and those that Skep copies from Docker.
// Do not add a pattern for a new message. Leave the value out of that message instead.

/** Each pattern ends where a message begins to quote a value. */
const beforeValues: readonly RegExp[] = [
  /skep\.(backup\.command|host\.forward-auth)(?==| from ")/,
  /skep\.(backup\.target|host\.auth)(?==(?!"?(secret:)?[\w.-]+("| on )))/,
  /\.(command|entrypoint|environment|test|labels|options|driver_opts|args|content)\b\S{0,300}(?=: (\S+ is read as the number|\$\w+:?[-?](?!\.{3} )))/,
  /(^| )x-\S+(?=: \$\w+:?[-?](?!\.{3} ))/,
  /: the tag(?= !\S* is ignored)/,
  /it proxies to(?= "[^"]*[@?])/,
  /:(?= ".{0,80}" is not an HTTP or HTTPS URL)/,
  /expanding (env "[^="]*|map entry "[^"]*")(?==)/,
]

/** Cuts a message at such a value. The value is not escaped there, so its end cannot be found. */
export function redactWarning(text: string): string {
  return beforeValues.reduce((shown, pattern) => {
    const match = pattern.exec(shown)
    if (match === null) return shown
    const start = shown.slice(0, match.index + match[0].length)
    return `${start} (the value is hidden).${shown.endsWith('\n') ? '\n' : ''}`
  }, text)
}
