// Simulates the visitors of a web page during an update. Several clients request the page
// repeatedly, each time on a new connection, and count the results. Run it with `node visitors.ts
// URL`. The program prints a line when the first page arrives. On SIGTERM, it prints the counts as
// one line of JSON and exits.

import { get } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'

/** The combined results of all clients. */
export interface Visits {
  readonly requests: number
  /**
   * The number of requests that did not receive a complete page. `reasons` holds the first few
   * errors.
   */
  readonly lost: number
  readonly reasons: readonly string[]
  /** The number of pages received for each version. */
  readonly versions: Readonly<Record<string, number>>
}

/** The line that is printed when the first page arrives. */
export const begun = 'the first page is there'
export const visitors = 4
const pauseMs = 10
const timeoutMs = 5_000
const reasonsMax = 5

function fetchPage(url: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const asked = get(url, { agent: false, timeout: timeoutMs }, (answer) => {
      const chunks: Buffer[] = []
      answer.on('data', (chunk: Buffer) => chunks.push(chunk))
      answer.on('error', reject)
      answer.on('end', () => {
        if (answer.statusCode === 200) resolve(Buffer.concat(chunks).toString())
        else reject(new Error(`status ${answer.statusCode}`))
      })
    })
    asked.on('timeout', () => asked.destroy(new Error(`no response within ${timeoutMs} ms`)))
    asked.on('error', reject)
  })
}

async function visit(url: string): Promise<void> {
  let [requests, lost, isOver] = [0, 0, false]
  const reasons: string[] = []
  const versions: Record<string, number> = {}
  process.once('SIGTERM', () => {
    isOver = true
  })
  const visitor = async (): Promise<void> => {
    while (!isOver) {
      requests += 1
      try {
        const page = await fetchPage(url)
        const version = /version (\S+)/.exec(page)?.[1]
        if (version === undefined) throw new Error(`unexpected response: ${page}`)
        if (Object.keys(versions).length === 0) console.log(begun)
        versions[version] = (versions[version] ?? 0) + 1
      } catch (error) {
        lost += 1
        if (reasons.length < reasonsMax) reasons.push(String(error))
      }
      await sleep(pauseMs)
    }
  }
  await Promise.all(Array.from({ length: visitors }, visitor))
  const visits: Visits = { requests, lost, reasons, versions }
  console.log(JSON.stringify(visits))
}

if (import.meta.main) await visit(process.argv[2] ?? '')
