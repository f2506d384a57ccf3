// Measures how a cluster copes with bad links: open connections in a dropout of a minute, an image on
// a narrow link with a long queue, and the traffic of an idle worker on a metered link. The scenarios
// mostly wait, so they run at the same time. They take ten minutes.

import { setTimeout as sleep } from 'node:timers/promises'
import {
  createService,
  formSite,
  narrowLink,
  survivedDropout,
  transferOverNarrowLink,
  withLab,
} from '../support/bad-links.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'

const imageBytes = 1_500_000
/** After this time, the connections that the deployment has opened are closed. */
const settleMs = 75_000
/** The period includes one renewal of the overlay's keys. */
const idleMs = 540_000
const dayMs = 86_400_000

async function dropout(): Promise<readonly Measurement[]> {
  return [...(await survivedDropout(60_000))].map(([name, ms]) => ({
    what: `${name} resumes after a dropout of 60 s`,
    value: ms / 1_000,
    unit: 's',
    budget: { of: 'value', max: 10 },
  }))
}

async function transfer(
  direction: Parameters<typeof transferOverNarrowLink>[0],
): Promise<readonly Measurement[]> {
  const { ms, downs, lostSessions } = await transferOverNarrowLink(direction, imageBytes)
  const what = `image ${direction} at 256 kbit/s`
  const none = { unit: '', budget: { of: 'value', max: 0 } } as const
  return [
    { what: `${what}: marked down`, value: downs, ...none },
    { what: `${what}: sessions lost`, value: lostSessions, ...none },
    {
      what: `${what}: task runs after`,
      value: ms / 1_000,
      unit: 's',
      beside: { name: 'line rate', value: (8 * imageBytes) / (narrowLink.megabitsPerSecond * 1e6) },
      budget: { of: 'ratio', max: 1.4 },
    },
  ]
}

/** Counts the IP bytes of a worker that shares an overlay network with three managers. */
function idleWorker(): Promise<readonly Measurement[]> {
  return withLab(4, async (lab) => {
    const { manager, worker } = await formSite(lab, '--link=metered')
    await manager.mustCli('network', 'create', '--driver=overlay', 'net')
    await createService(manager, { name: 'idle', count: 4 }, '--network=net', 'base:1')
    await sleep(settleMs)
    const iptables = async (words: string): Promise<string> =>
      (await worker.host.run(['iptables', '--wait', ...words.split(' ')])).stdout
    for (const protocol of ['tcp', 'udp']) {
      await iptables(`--insert INPUT --in-interface eth0 --protocol ${protocol}`)
      await iptables(`--insert OUTPUT --out-interface eth0 --protocol ${protocol}`)
    }
    await sleep(idleMs)
    const rules = await iptables('--list-rules --verbose')
    const perDay = (protocol: string): number => {
      const counts = [...rules.matchAll(RegExp(`eth0 -p ${protocol} -c \\d+ (\\d+)`, 'g'))]
      if (counts.length !== 2) throw new Error(`the counters are missing:\n${rules}`)
      return (counts.reduce((sum, [, bytes]) => sum + Number(bytes), 0) * dayMs) / idleMs / 1e6
    }
    const [tcp, udp] = [perDay('tcp'), perDay('udp')]
    const what = 'idle metered worker, per day'
    return [
      { what, value: tcp + udp, unit: 'MB', budget: { of: 'value', max: 5 } },
      { what: `${what}: heartbeats`, value: tcp, unit: 'MB' },
      { what: `${what}: overlay`, value: udp, unit: 'MB' },
    ]
  })
}

const scenarios = [dropout(), transfer('to the worker'), transfer('from the worker'), idleWorker()]
printMeasurements('Bad links', (await Promise.all(scenarios)).flat())
