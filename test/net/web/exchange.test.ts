// Tests an exchange between real HTTP/1.1 connections on in-memory streams. The test provides the
// links.

import t from 'tap'
import { collectGarbage } from '../../../net/native/garbage.ts'
import { Exchange } from '../../../net/web/exchange.ts'
import { HeadBudget } from '../../../net/web/head-budget.ts'
import { serveHttp1 } from '../../../net/web/http1/client-connection.ts'
import { openHttp1Task } from '../../../net/web/http1/task-connection.ts'
import type { LinkPool } from '../../../net/web/link-pool.ts'
import type { TaskLink } from '../../../net/web/task-links.ts'
import { MemoryStream } from '../../support/web/memory-stream.ts'

const post = 'POST / HTTP/1.1\r\nHost: shop.long-enough.test\r\nTransfer-Encoding: chunked\r\n'
const large = 'a'.repeat(60_000)

function open({ isLinked = true, budget = new HeadBudget() } = {}) {
  const [client, task] = [new MemoryStream(), new MemoryStream()]
  const marks = { isTimedOut: false, hasAnswered: false, hasFailed: false }
  // The counter is zero, as it is after each usage report.
  const stream = { receivedBytes: 0 }
  const link = { ...marks, stream, connection: openHttp1Task(task) } as TaskLink
  const pool: Pick<LinkPool, 'find' | 'wait' | 'leave'> & { readonly options: object } = {
    options: { protocol: 'http' },
    find: () => (isLinked ? link : undefined),
    wait: () => true,
    leave: () => undefined,
  }
  const host = {
    soon: (act: () => void) => client.soon(act),
    countAnswer: () => undefined,
    logFailure: () => undefined,
  }
  const exchanges: Exchange[] = []
  serveHttp1(client, (head, response) => {
    const exchange = new Exchange({ host, budget }, head, response)
    if (!exchange.isOver) exchange.forward(head, pool as LinkPool)
    exchanges.push(exchange)
    return exchange
  })
  return { client, task, link, exchanges }
}

/** Returns the average heap size of the objects that `make` creates. */
function heapOf(make: () => unknown): number {
  const used = (): number => {
    collectGarbage()
    return process.memoryUsage().heapUsed
  }
  make()
  const before = used()
  const kept = Array.from({ length: 100 }, make)
  return (used() - before) / kept.length
}

t.test('a request keeps no more heap memory than the budget accounts for', async (t) => {
  const answer = 'HTTP/1.1 200 OK\r\nContent-Length: 1\r\n'
  const table = {
    'blanks in a head that waits': () => [`${post}X:${' '.repeat(60_000)}\r\n\r\n`],
    'a head whose answer has begun': () => [`${post}X: ${large}\r\n\r\n`, `${answer}\r\n`],
    'trailers whose answer has begun': () => [
      `${post}\r\n0\r\nX: ${large}\r\n\r\n`,
      `${answer}\r\n`,
    ],
    'the head of an answer': () => [`${post}\r\n`, `${answer}X: ${large}\r\n\r\n`],
    'a body of tiny chunks that waits': () => [`${post}\r\n${'1\r\na\r\n'.repeat(1_000)}`],
  }
  for (const [name, texts] of Object.entries(table)) {
    const bytes = heapOf(() => {
      const [request = '', response] = texts()
      const made = open({ isLinked: response !== undefined })
      made.client.receive(request)
      if (response !== undefined) made.task.receive(response)
      made.client.text = ''
      made.task.text = ''
      return made
    })
    t.ok(bytes < 20_000, `${name}: ${bytes} bytes`)
  }
})

t.test('a body that has waited for its link arrives whole, with its trailers', async (t) => {
  const { client, task, link, exchanges } = open({ isLinked: false })
  client.receive(
    `${post}\r\n1\r\na\r\n1\r\nb\r\n`,
    '1\r\nc\r\n0\r\nSum: 1\r\nX-Real-IP: evil\r\n\r\n',
  )
  t.ok(client.isPaused)
  exchanges[0]?.onLink(link)
  client.settle()
  t.equal(task.text, `${post}\r\n2\r\nab\r\n1\r\nc\r\n0\r\nSum: 1\r\n\r\n`)
})

t.test(
  'heads and trailers count against the budget until the response, and an excess gets 503',
  async (t) => {
    const shared = new HeadBudget()
    const ask = (text: string): ReturnType<typeof open> => {
      const made = open({ budget: new HeadBudget(shared) })
      made.client.receive(text)
      return made
    }
    const [head, trailers] = [`${post}X: ${large}\r\n\r\n`, `${post}\r\n0\r\nX: ${large}\r\n\r\n`]
    shared.take(64 * 1024 * 1024 - 100_000)
    const first = ask(trailers)
    t.strictSame(
      [first, ask(head), ask(trailers)].map(({ client }) => client.statuses),
      [[], [503], [503]],
    )
    first.task.receive('HTTP/1.1 204 None\r\n\r\n')
    t.strictSame(ask(head).client.statuses, [])
    shared.take(100_000)
    t.strictSame(ask(`${post}\r\n`).client.statuses, [], 'a small request is still accepted')
  },
)

t.test('a task counts as failed only if it closes a link before its first response', async (t) => {
  const [fresh, kept] = [open(), open()]
  kept.client.receive(`${post}\r\n0\r\n\r\n`)
  kept.task.receive('HTTP/1.1 204 None\r\n\r\n')
  for (const { client, task } of [fresh, kept]) {
    client.receive(`${post}\r\n0\r\n\r\n`)
    task.receiveEnd()
    t.equal(client.settle().statuses.at(-1), 502)
  }
  t.strictSame([fresh.link.hasFailed, kept.link.hasFailed], [true, false])
})
