// Prints for each text whether the writable memory of a process contains it.
//
//   node search-memory.program.ts PID TEXT...

import { openSync, readFileSync, readSync } from 'node:fs'

const [pid, ...texts] = process.argv.slice(2)
const memory = openSync(`/proc/${pid}/mem`, 'r')
const found = new Set<string>()
// Mappings without a resident page are skipped, because V8 reserves gigabytes.
const mappings = /^([0-9a-f]+)-([0-9a-f]+) rw.*\n(?:.*\n){1,4}?Rss: +[1-9]/gm
for (const [, from, to] of readFileSync(`/proc/${pid}/smaps`, 'utf8').matchAll(mappings)) {
  const bytes = Buffer.alloc(Number(BigInt(`0x${to}`) - BigInt(`0x${from}`)))
  try {
    readSync(memory, bytes, 0, bytes.length, BigInt(`0x${from}`))
  } catch {
    // The process has unmapped this memory in the meantime.
  }
  for (const text of texts) if (bytes.includes(text)) found.add(text)
}
console.log(texts.map((text) => found.has(text)).join(' '))
