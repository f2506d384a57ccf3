// Traffic through a published port while something else happens, and what became of it.

import { join } from 'node:path'
import type { Host } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

export interface Traffic {
  readonly sent: number
  readonly answered: number
  readonly lost: readonly { readonly atMs: number; readonly why: string }[]
  /** Version of the page -> how often it was seen. */
  readonly versions: Readonly<Record<string, number>>
  /** Host names of the containers that answered. */
  readonly hosts: readonly string[]
  readonly seconds: number
  readonly slowestMs: number
}

export interface TrafficPlan {
  readonly url: string
  /** Asked in turn when the one before fails or is silent. */
  readonly others?: readonly string[]
  readonly ratePerSecond: number
  /** A connection for each request, or connections that are kept. */
  readonly kind: 'fresh' | 'kept'
  /** It goes on until so many are sent (default 200). */
  readonly sentMin?: number
  /** For URLs of HTTPS: the name that is asked for, and the root to trust, in PEM. */
  readonly site?: readonly [name: string, root: string]
}

let started = 0

/** Starts a client on the host and waits for its first page; `stop` returns what it has seen. */
export async function startTraffic(
  host: Host,
  plan: TrafficPlan,
): Promise<{ readonly stop: () => Promise<Traffic> }> {
  started += 1
  const program = join(import.meta.dirname, 'traffic.program.ts')
  const urls = [plan.url, ...(plan.others ?? [])].join(',')
  const words = [urls, String(plan.ratePerSecond), plan.kind, String(plan.sentMin ?? 200)]
  words.push(...(plan.site ?? []))
  const command = [process.execPath, '--disable-warning=ExperimentalWarning', program, ...words]
  const client = host.start(`traffic-${started}`, command)
  const describe = (): string => client.log()
  await waitFor({ what: `page at ${plan.url}`, timeoutMs: 30_000, describe }, () =>
    client.log().includes('started'),
  )
  return {
    stop: async () => {
      // What is left of the requests asked for, and those that nobody answers.
      await client.stop(30_000 + ((plan.sentMin ?? 0) / plan.ratePerSecond) * 1_000)
      const line = client.log().trim().split('\n').at(-1) ?? ''
      return JSON.parse(line) as Traffic
    },
  }
}
