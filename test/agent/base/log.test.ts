// Tests the format of log lines, and the table of standard event names.

import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { createLog } from '../../../agent/base/log.ts'
import { standardEventNames } from '../../../agent/base/log-event-names.ts'

const root = join(import.meta.dirname, '../../..')
const time = '1970-01-01T00:00:01Z'

function lineOf(format: 'text' | 'json', event: string, what = 'a b'): string {
  const lines: string[] = []
  const write = ({ text }: { readonly text: string }): void => void lines.push(text)
  createLog({ level: 'info', format, write, nowMs: () => 1_000 })('warn', event, { what })
  return lines.join('')
}

/** Returns the event names in log calls and log records of the source. */
function loggedEvents(): ReadonlySet<string> {
  // An event name follows a level, the key `event`, or Raft's state. A conditional may offer two names.
  const call =
    /(?:'(?:error|warn|info|debug)',|\blevel,|\bevent(?::| =)|logEvent\(\w+,)\s*(?:[^'\n?]+\? )?'([\w.-]+)'(?: : '([\w.-]+)')?/g
  const names = globSync('{agent,core,net}/**/*.ts', { cwd: root }).flatMap((path) =>
    [...readFileSync(join(root, path), 'utf8').matchAll(call)].flatMap((match) => match.slice(1)),
  )
  return new Set(names)
}

t.test('a released event keeps its name and fields, and gets its standard name last', async (t) => {
  t.equal(
    lineOf('text', 'upkeep.mended'),
    `${time} WARN  upkeep.mended what="a b" event=host-network.repaired\n`,
  )
  t.equal(
    lineOf('json', 'upkeep.mended'),
    `{"time":"${time}","level":"warn","event":"upkeep.mended","what":"a b","standardEvent":"host-network.repaired"}\n`,
  )
})

t.test('an event that is not in the table gets no extra field', async (t) => {
  t.equal(lineOf('text', 'agent.failed'), `${time} WARN  agent.failed what="a b"\n`)
  t.equal(
    lineOf('json', 'agent.failed'),
    `{"time":"${time}","level":"warn","event":"agent.failed","what":"a b"}\n`,
  )
})

t.test('every key of the table is an event that the source logs', async (t) => {
  const logged = loggedEvents()
  t.same(
    [...standardEventNames.keys()].filter((name) => !logged.has(name)),
    [],
  )
})

t.test('each standard name identifies exactly one event', async (t) => {
  const logged = loggedEvents()
  const names = [...standardEventNames.values()]
  t.equal(new Set(names).size, names.length)
  t.same(
    names.filter((name) => logged.has(name)),
    [],
  )
})

t.test('a field cannot send control characters to a terminal', async (t) => {
  for (const format of ['text', 'json'] as const) {
    const line = lineOf(format, 'a.b', '\x1b\n\x7f\x9b\u202eü')
    t.match(line, String.raw`"\u001b\n\u007f\u009b\u202eü"`)
  }
})
