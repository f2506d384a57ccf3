// Runs one round of the site test: a backup of each volume, one action, and then all checks.

import { setTimeout as sleep } from 'node:timers/promises'
import { reasonOf } from '../../../core/base/error.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import type { Numbered, Scenario } from '../run.ts'
import { pick } from '../site.ts'
import { type ActionKind, actions } from './actions.ts'
import { checks } from './checks.ts'
import type { Action, RoundContext } from './context.ts'
import { DatabaseWatch } from './database-watch.ts'
import { installShop } from './install.ts'
import { switchOfflineNode } from './offline-node.ts'
import { awaitCopy, backUp, listSnapshots } from './saved-data.ts'
import type { Shop } from './shop.ts'
import { type Surrounding, selectSurroundings } from './surroundings.ts'

export interface ActionPlan extends Numbered {
  readonly kind: string
  readonly action: Action
  readonly choice: number
}

export const actionKinds = Object.keys(actions) as readonly ActionKind[]
const writePauseMs = 400

export const shopScenario = shopScenarioIn(selectSurroundings())

export function shopScenarioIn(surroundings: readonly Surrounding[]): Scenario<ActionPlan> {
  return {
    shape: { nodeCount: 4, managerCount: 1, remoteCount: 1, diskSize: '2G' },
    start: async (site, report) => {
      const shop = await installShop(site, report, surroundings)
      return {
        stopClients: startWriters(shop),
        awaitReady: async () => {
          await shop.awaitWrites()
          for (const store of shop.stores) if (store.hasCopy) await awaitCopy(shop, store)
          await shop.connections.reopen()
        },
        runRound: (plan) => runRound(shop, plan),
      }
    },
  }
}

/** Draws the actions in a random order, and repeats none until all have been drawn. */
export function drawAction(seed: number, round: number, kinds: readonly ActionKind[]): ActionPlan {
  const random = numberedRandom(Math.ceil(round / kinds.length) * 2 ** 32 + seed)
  const deck = kinds
    .map((kind) => ({ kind, rank: random.uint32(), choice: random.uint32() / 2 ** 32 }))
    .sort((a, b) => a.rank - b.rank)
  const { kind, choice } = pick(deck.slice((round - 1) % kinds.length), 0)
  return { seed, round, kind, action: actions[kind], choice }
}

async function runRound(shop: Shop, { round, kind, action, choice }: ActionPlan): Promise<void> {
  const { site, report, stores } = shop
  site.say(`round ${round}: ${kind}`)
  report.rounds += 1
  report.faults.set(kind, (report.faults.get(kind) ?? 0) + 1)
  if (shop.offlineNode !== undefined) await switchOfflineNode(shop, shop.offlineNode, round)
  for (const store of stores) await backUp(shop, store)
  const backupsBefore = stores.map(({ lastBackup }) => lastBackup)
  // The manager runs only the database of another project, which has its own watch.
  const databases = new DatabaseWatch(site.machines.filter((each) => each !== shop.manager))
  const context = { shop, action, choice, backupsBefore, databases }
  await act(context).catch((error: unknown) => site.problems.add(reasonOf(error)))
  const startMs = performance.now()
  for (const [property, { isOffline, ofSite, ofStore }] of Object.entries(checks)) {
    if (site.problems.size > 0 && isOffline !== true) continue
    site.say(`  check: ${property}`)
    const runs = [ofSite?.(context), ...stores.map((store) => ofStore?.(context, store))]
    for (const run of await Promise.allSettled(runs)) {
      if (run.status === 'rejected')
        site.problems.add(`The check "${property}" failed: ${reasonOf(run.reason)}`)
    }
  }
  databases.close()
  if (site.problems.size === 0) report.recoveries.push({ round, ms: performance.now() - startMs })
}

async function act(context: RoundContext): Promise<void> {
  await context.action.run(context)
  await context.shop.awaitWrites()
}

/** Starts one writer for each store, and returns a function that stops them. */
function startWriters(shop: Shop): () => Promise<void> {
  let isStopped = false
  const writers = shop.stores.map(async (store) => {
    for (let row = 1; !isStopped; row++) {
      // Writes are expected to fail during faults.
      await store.write(row).catch(() => undefined)
      listSnapshots(shop, store)
      await sleep(writePauseMs)
    }
  })
  return async () => {
    isStopped = true
    await Promise.all(writers)
  }
}
