// The checks that follow every round of the site test. A check throws if its property is violated.

import { deepStrictEqual } from 'node:assert'
import { inParallel, pick } from '../site.ts'
import { versionOf } from '../state.ts'
import type { RoundContext } from './context.ts'
import { requireDnsServer } from './dns-server.ts'
import { requireNeighbor } from './neighbor.ts'
import { requireOfflineNode } from './offline-node.ts'
import { adminDomain, backupLabels, copyLabels, domain } from './project.ts'
import { shownProtections } from './protections.ts'
import { awaitPages, requireLabels, requirePassword, settledSpecs } from './running.ts'
import { awaitCopy, listSnapshots, readLatest, readService, readWithRestic } from './saved-data.ts'
import { requireRows, type Store } from './stores.ts'
import { visitFrom } from './visitor.ts'

export interface Check {
  /** True if the check needs no working cluster, and therefore also follows a failed action. */
  readonly isOffline?: boolean
  readonly ofStore?: (context: RoundContext, store: Store) => Promise<void>
  readonly ofSite?: (context: RoundContext) => Promise<void>
}

/** The default retention must keep at least this many of the latest backups of the last two days. */
const keptCount = 40

export const checks: Readonly<Record<string, Check>> = {
  'Open connections survive unless the action concerns their task or their nodes': {
    ofSite: async ({ shop: { connections, db }, action }) => {
      await connections.excuseReplaced(action.keepsConnections === true ? db : undefined)
      await connections.requireWorking('after the action')
      await connections.reopen()
    },
  },

  'No acknowledged row is lost': {
    ofStore: async ({ shop }, store) => {
      const rows = new Set(store.rows)
      requireRows(store.service, await readService(shop, store), rows)
      shop.report.writesChecked += [...rows].filter((row) => !store.checked.has(row)).length
      store.checked = rows
    },
  },

  'The services run the last good commit and its images': {
    ofSite: async ({ shop }) => {
      const names = ['shop_admin', 'shop_front', ...shop.stores.map(({ service }) => service)]
      const specs = Object.values(await settledSpecs(shop))
      deepStrictEqual(
        new Map(specs.map(({ Name, TaskTemplate }) => [Name, versionOf(TaskTemplate)])),
        new Map(names.map((name) => [name, `${shop.edition.version}`])),
      )
      await awaitPages(shop)
    },
  },

  'Backups and copies are still configured': {
    ofStore: ({ shop }, { service, hasCopy }) =>
      requireLabels(shop, service, hasCopy ? copyLabels : backupLabels),
  },

  "The latest backup has this site's current data": {
    ofStore: async ({ shop }, store) => {
      const { rows } = store.lastBackup
      requireRows(`the latest backup of ${store.volume}`, await readLatest(shop, store), rows)
    },
  },

  'The retention keeps recent backups': {
    isOffline: true,
    ofStore: async ({ shop }, store) => {
      const found = listSnapshots(shop, store)
      const lost = [...store.snapshots].slice(-keptCount).filter((id) => !found.includes(id))
      if (lost.length > 0)
        throw new Error(`${store.volume} has lost the backups ${lost.join(', ')}`)
    },
  },

  'Restic restores the rows of earlier backups': {
    isOffline: true,
    ofStore: async ({ shop, choice, backupsBefore }, store) => {
      const recent = [...store.snapshots].slice(-keptCount)
      const kept = store.backups.filter(({ id }) => recent.includes(id))
      const chosen = kept.filter(
        (each) => backupsBefore.includes(each) || each === pick(kept, choice),
      )
      for (const { id, rows } of chosen) {
        requireRows(`backup ${id} of ${store.volume}`, await readWithRestic(shop, store, id), rows)
      }
    },
  },

  'The copies follow their volumes': {
    ofStore: async ({ shop }, store) => {
      if (store.hasCopy) await awaitCopy(shop, store, store.checked)
    },
  },

  'The list of volumes shows exactly the copies and backups that the checks have read': {
    ofStore: async ({ shop }, store) => {
      await shop.until(`protection of ${store.volume}`, async () => {
        const shown = await shownProtections(shop, store)
        if (shown !== undefined)
          deepStrictEqual(shown, store.hasCopy ? ['copy', 'backup'] : ['backup'])
        return true
      })
    },
  },

  'The domains require their passwords at the floating address': {
    ofSite: async ({ shop }) => {
      await requirePassword(shop, domain, '/name')
      if (shop.hasAdminPassword) await requirePassword(shop, adminDomain, '/')
    },
  },

  'The database never has two writers': {
    isOffline: true,
    ofSite: async ({ databases }) => databases.requireOneWriter(),
  },

  'The nodes and their neighbor reach each other': {
    ofSite: async ({ shop: { surroundings, nodes } }) => {
      if (!surroundings.includes('neighbor')) return
      await inParallel(
        nodes.filter(({ isOn }) => isOn),
        requireNeighbor,
      )
    },
  },

  'The offline node is reported, or has caught up': {
    ofSite: async ({ shop }) => {
      if (shop.offlineNode !== undefined) await requireOfflineNode(shop, shop.offlineNode)
    },
  },

  'The services are reachable through the overlay': {
    ofSite: ({ shop }) => visitFrom(shop, shop.otherWorker(shop.diskWorker)),
  },

  'The DNS server on a node answers, and can restart beside a task': {
    ofSite: async ({ shop }) => {
      if (!shop.surroundings.includes('dns-server')) return
      await visitFrom(shop, shop.diskWorker, () => requireDnsServer(shop.diskWorker))
    },
  },

  'The status is quiet after the repair': {
    ofSite: async ({ shop, action }) => {
      await shop.until('quiet status', async () => {
        const aside = (await shop.volumes()).filter(({ Role }) => Role === 'set-aside')
        for (const { Name, Node } of aside) {
          if (action.setsDataAside !== true) throw new Error(`${Name} was set aside needlessly`)
          await shop.run('volume', 'discard', '--node', Node.Hostname, Name)
        }
        const { isQuiet, text } = await shop.status()
        if (!isQuiet) throw new Error(text)
        return aside.length === 0
      })
    },
  },
}
