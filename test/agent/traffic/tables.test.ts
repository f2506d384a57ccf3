// Tests that the changes which the agent sends reproduce its tables in the traffic process.

import { isDeepStrictEqual } from 'node:util'
import t from 'tap'
import {
  applyChange,
  changeBetween,
  emptyTables,
  type Tables,
} from '../../../agent/traffic/tables.ts'
import { below, numberedRandom, type Random } from '../../../core/base/random.ts'
import { decode, encode } from '../../../net/wire/codec.ts'

type Rows = ReadonlyMap<string, never>

/** Adds, replaces or removes a row, or returns the same map. The rows are opaque to the tables. */
function mutate(
  random: Random,
  rows: ReadonlyMap<string, unknown>,
  make = (id: string): unknown => ({ id, addresses: [], mac: '', version: below(random, 1_000) }),
): Rows {
  const key = `row${below(random, 4)}`
  const step = below(random, 4)
  if (step === 0) return rows as Rows
  const next = new Map(rows)
  if (step === 1) next.delete(key)
  else next.set(key, make(key))
  return next as Rows
}

function mutateTables(
  random: Random,
  { ports, sites, upstreams, dns, returnPaths }: Tables,
): Tables {
  const networks = mutate(random, dns.networks, (id) => {
    const was = dns.networks.get(id as never)
    return {
      network:
        was === undefined || below(random, 4) === 0
          ? { id, subnets: [], vni: below(random, 1_000) }
          : was.network,
      endpoints: mutate(random, was?.endpoints ?? new Map()),
      services: mutate(random, was?.services ?? new Map()),
    }
  })
  return {
    ports: mutate(random, ports),
    sites: mutate(random, sites),
    upstreams: mutate(random, upstreams),
    accountThumbprint: [undefined, 'a', 'b'][below(random, 3)],
    returnPaths,
    dns: { ...dns, servers: mutate(random, dns.servers), networks: networks as never },
  }
}

t.test('any sequence of changes, with restarts of the agent, keeps both sides equal', async (t) => {
  const random = numberedRandom(50)
  let [sent, received] = [emptyTables, emptyTables]
  const wrong: number[] = []
  for (let step = 0; step < 2_000; step++) {
    const next = mutateTables(random, sent)
    const { change } = changeBetween(below(random, 20) === 0 ? undefined : sent, next)
    received = applyChange(received, decode(encode(change)) as typeof change)
    sent = next
    if (!isDeepStrictEqual(received, sent)) wrong.push(step)
  }
  t.same(wrong, [])
  t.ok(changeBetween(sent, sent).isEmpty)
  t.equal(applyChange(received, changeBetween(sent, sent).change).ports, received.ports)
  t.notOk(changeBetween(undefined, emptyTables).isEmpty, 'an adopted process must drop its rows')
})
