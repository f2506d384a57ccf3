// Tests that a typing error under `labels` cannot end the backups or the copies of a deployed service.

import t from 'tap'
import { withMovedLabels } from '../../../core/compose/service/moved-labels.ts'

const problemsOf = (labels: Record<string, string>, active: Record<string, string>) =>
  withMovedLabels(
    { services: { db: { image: 'postgres:17', labels } } },
    { stack: 'shop', deployedLabelsOf: () => active },
  ).problems.map(({ message }) => message)

for (const [meant, written] of [
  ['skep.backup.schedule', 'skep.backup.shedule'],
  ['skep.backup.keep', 'skep.backup.kep'],
  ['skep.volume.copies', 'skep.copies'],
])
  t.test(`${written} is refused only if the service would lose ${meant}`, async (t) => {
    const active = { [meant]: '2' }
    t.same(problemsOf({ [written]: '2' }, active), [
      `services.db.labels: label ${written}: did you mean ${meant}?`,
    ])
    t.same(problemsOf({ [written]: '2' }, {}), [])
    t.same(problemsOf({ [written]: '2', ...active }, active), [])
  })
