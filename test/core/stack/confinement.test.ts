// A deploy key sends random revisions, which fail and are rolled back. Everything outside its stack must
// stay as it is, and nothing in the stack may need a grant. Harmless revisions work as an administrator's do.

import { deepStrictEqual } from 'node:assert'
import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { memberNeeds, type StackMember } from '../../../core/command/access/stack.ts'
import { versionLabel } from '../../../core/object/secret.ts'
import { belongsTo } from '../../../core/object/stack.ts'
import { fc } from '../../support/fast-check.ts'
import { socket } from '../command/access/support.ts'
import { labelledNetwork, ownLabels, privileged, SharedSite } from './support/shared-site.ts'
import { type Entry, stack } from './support/site.ts'

/** Most values are harmless, so that a revision seldom has two reasons to be refused. */
function mostly<T>(usual: T, ...others: readonly T[]): fc.Arbitrary<T> {
  return fc.oneof({ arbitrary: fc.constant(usual), weight: 3 }, fc.constantFrom(...others))
}

const anyNetwork = fc.record({
  name: fc.constantFrom('shop_net', 'shop_shared', 'wiki_default'),
  subnet: mostly<string | undefined>(undefined, '192.168.50.0/24'),
  internal: fc.boolean(),
})

const anyFile = fc.record({
  kind: fc.constantFrom('secret', 'config'),
  name: fc.constantFrom('shop_file', 'bank_file'),
  forged: mostly<object>(
    {},
    { name: 'shop_file' },
    { kind: 'config' },
    { labels: ownLabels },
    { labels: { ...ownLabels, [versionLabel]: 'bank_file' } },
  ),
})

const anyRound = fc.record({
  db: mostly<Entry>(
    {},
    privileged,
    { ports: [81] },
    { data: ['bank_data'] },
    { rest: { name: 'bank_web' } },
  ),
  networks: fc.array(anyNetwork, { maxLength: 1 }),
  files: fc.array(anyFile, { maxLength: 1 }),
  isPruning: fc.boolean(),
  isStoredByRelease: mostly(false, true),
  wayBack: fc.constantFrom('key return', 'key rollback', 'admin return', 'admin rollback'),
})

type Round = typeof anyRound extends fc.Arbitrary<infer Value> ? Value : never

function membersOf({ cluster: { view } }: SharedSite): readonly StackMember[] {
  return (['service', 'network', 'secret', 'config'] as const).flatMap((kind) => view.all(kind))
}

/** Runs an action, checks the property, and reports whether the cluster has accepted the action. */
function attempt(site: SharedSite, action: () => unknown): boolean {
  const { view } = site.cluster
  const outside = (): unknown => [
    new Set(membersOf(site).filter(({ spec }) => !belongsTo(spec, stack))),
    [view.cluster()?.spec, view.all('credential'), view.get('stack', stack)],
  ]
  const before = outside()
  let isAccepted = true
  try {
    action()
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    isAccepted = false
  }
  site.run(15)
  deepStrictEqual(outside(), before)
  const own = membersOf(site).filter(({ spec }) => belongsTo(spec, stack))
  deepStrictEqual(
    own.flatMap((each) => memberNeeds(each, { view, stack })),
    [],
  )
  return isAccepted
}

/** Returns true if the round's revision was stored, replaced by a failing one, and restored. */
function play(site: SharedSite, round: Round, at: number): boolean {
  const { author } = site
  const { db, isPruning, isStoredByRelease, wayBack } = round
  const content = {
    networks: round.networks.map(({ name, subnet, internal }) => ({
      ...labelledNetwork(name, subnet),
      internal,
    })),
    files: round.files.map(({ kind, name, forged }) => ({ ...site.file(kind, name), ...forged })),
  }
  const options = { author, isPruning, ...(!isStoredByRelease && content) }
  if (!attempt(site, () => site.deploy({ web: `good:${at}`, db }, options))) return false
  if (isStoredByRelease) site.storeUnchecked(content)
  const { current } = site.history
  // A stored copy of another stack's labels does harm only after those labels have changed.
  site.relabel('bank_file', { round: String(at) })
  const actor = wayBack.startsWith('key') ? author : socket
  const isGuarded = wayBack.endsWith('return')
  attempt(site, () => site.deploy({ web: 'crash:100' }, { author: actor, isGuarded }))
  if (!isGuarded) attempt(site, () => site.rollBack(current, actor))
  return site.history.current === current && site.history.rollout.intent !== 'deploy'
}

t.test(
  'the revisions of a deploy key change nothing outside its stack and its grants',
  async (t) => {
    let restoredCount = 0
    fc.assert(
      fc.property(fc.array(anyRound, { minLength: 1, maxLength: 5 }), (rounds) => {
        const site = new SharedSite().run(15)
        restoredCount += rounds.filter((round, at) => play(site, round, at)).length
      }),
      { numRuns: 60 },
    )
    t.ok(restoredCount >= 30, `${restoredCount} revisions were restored`)
  },
)

const database = (image: string, source: string): Entry => ({
  image,
  container: { mounts: [{ type: 'volume', source, target: '/var/lib/postgresql/data' }] },
})

const harmlessServices = fc.dictionary(
  fc.constantFrom('db', 'store', 'web'),
  fc.constantFrom<(key: string) => Entry>(
    () => ({ image: 'good' }),
    () => ({ image: 'done:1000', rest: { mode: { type: 'global-job' } } }),
    (key) => ({ data: [`shop_${key}`] }),
    (key) => database('postgres:16', `shop_${key}`),
    (key) => database('postgres:17', `shop_${key}`),
  ),
  { minKeys: 1 },
)

t.test('no side effect keeps a deploy key from a change that needs no grant', async (t) => {
  const outcomeOf = (site: SharedSite, services: Record<string, Entry>, author = socket) => {
    try {
      return site.settle(services, { author }).images()
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      return 'refused'
    }
  }
  let acceptedCount = 0
  fc.assert(
    fc.property(fc.array(harmlessServices, { minLength: 2, maxLength: 4 }), (rounds) => {
      const [ofKey, ofAdmin] = [new SharedSite(), new SharedSite()]
      for (const round of rounds) {
        const services = Object.fromEntries(
          Object.entries(round).map(([key, entryOf]) => [key, entryOf(key)]),
        )
        const expected = outcomeOf(ofAdmin, services)
        deepStrictEqual(outcomeOf(ofKey, services, ofKey.author), expected)
        if (expected !== 'refused') acceptedCount++
      }
    }),
    { numRuns: 30 },
  )
  t.ok(acceptedCount >= 20, `${acceptedCount} revisions were accepted`)
})
