// Changes secrets, targets, target nodes and data in random order, and compares the protection that
// `volume ls` shows with a model of the targets.

import t from 'tap'
import { CodedError } from '../../../../core/base/error.ts'
import { below, numberedRandom } from '../../../../core/base/random.ts'
import { seeds } from '../../../support/seeds.ts'
import { BackupSite, targetText } from '../support/backup-site.ts'

type Pick = <T>(...items: readonly T[]) => T

function changesOf(site: BackupSite, pick: Pick): Readonly<Record<string, () => unknown>> {
  const { cluster } = site
  const secret = pick('first', 'second')
  const { id, isCut } = cluster.worker('n3')
  const target = {
    path: pick('/a', '/a', '/b'),
    password: pick('one', 'two'),
    node: pick('n3', 'n3', 'n1', ''),
  }
  return {
    'change a secret': () => site.setSecret(secret, targetText(target)),
    'spoil a secret': () => site.setSecret(secret, pick(undefined, 'A=1')),
    'change the target': () => {
      site.setSecret(secret, targetText(target))
      site.update({ 'skep.backup.target': secret })
    },
    'name another secret': () => site.update({ 'skep.backup.target': secret }),
    'change the schedule': () => site.update({ 'skep.backup.schedule': pick('@daily', '') }),
    'change the image': () => site.update({}, pick('good', 'good', 'volume')),
    'retire n3': () =>
      isCut ? cluster.submit({ type: 'node.remove', id, force: true }) : cluster.leave('n3'),
    'replace n3': () => cluster.rejoin('n3'),
    'replace the data': () => site.replaceData(),
    'empty the volume': () => site.files.clear(),
    'forget a backup': () => site.run('forget'),
    'move the volume': () => {
      const toNodeId = cluster.worker(pick('n1', 'n2')).id
      cluster.submit({ type: 'volume.move', name: 'data', toNodeId, isForced: false })
      site.nodes.advance(5_000)
    },
  }
}

function violationOf(seed: number): string | undefined {
  const random = numberedRandom(seed)
  const pick: Pick = (...items) => items[below(random, items.length)]
  const site = new BackupSite(pick(true, false))
  const told: string[] = []
  for (let step = 0; step < 40; step++) {
    if (pick(true, true, false)) site.files.set('rows', step)
    const isFresh = pick(true, false, false) && site.run('backup')
    const [action, change] = isFresh ? ['back up'] : pick(...Object.entries(changesOf(site, pick)))
    told.push(action)
    try {
      change?.()
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      told.push('(refused)')
    }
    site.settle()
    const [isShown, fault] = [site.protection().length > 0, site.restoreFault()]
    if (isShown && fault) return `a backup is shown although ${fault}, after ${told.join(', ')}`
    if (isFresh && !isShown && !fault) return `a new backup is not shown, after ${told.join(', ')}`
  }
  return undefined
}

t.test('every backup that is shown can be restored, and every new backup is shown', async (t) => {
  for (const seed of seeds(60)) t.equal(violationOf(seed), undefined, `SEED=${seed}`)
})
