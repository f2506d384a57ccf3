// Tests which findings in a repository are problems, and the commands that they suggest.

import t from 'tap'
import { findRepositoryConditions } from '../../../../core/status/volume/repository-conditions.ts'

const quiet = { location: 'n1:/b/db', others: [] }
const others = [{ origin: 'untagged', count: 2, sizeBytes: 5e6 }]
const survey = { ...quiet, others, beforeShrink: 'c3e4c775', isDeletionForbidden: true }
const facts = { name: '/srv/my db', survey, warnings: ['A pack is damaged.'], sinceMs: 0 }

t.test('warnings and shrinks are problems, whereas kept backups are notes', async (t) => {
  t.strictSame(findRepositoryConditions({ ...facts, survey: quiet, warnings: [] }), [])
  const found = findRepositoryConditions({ ...facts, node: 'n2', isDump: true })
  t.strictSame(
    found.map(({ isNote }) => isNote === true),
    [false, false, true, true],
  )
  t.match(found, [
    { message: 'A pack is damaged.' },
    { help: `"agent volume restore --output FILE --node n2 '/srv/my db' c3e4c775"` },
    { message: 'untagged (2 backups of up to 5 MB)' },
    { message: 'forbids deletions' },
  ])
})

t.test('the cluster state has its own commands', async (t) => {
  t.match(findRepositoryConditions({ ...facts, name: '_cluster' }), [
    { command: 'agent backup --now' },
    { help: '"agent backup --accept-shrink"' },
    { help: '"agent backup --forget ORIGIN"' },
  ])
})
