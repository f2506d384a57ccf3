// Tests the reasons why a node cannot replace its executable.

import t from 'tap'
import {
  factsOf,
  type InstallationFacts,
  obstacleOf,
} from '../../../../agent/daemon/replace/obstacle.ts'

const plain: InstallationFacts = {
  path: '/usr/bin/agent',
  kind: 'executable',
  isFirstProcess: false,
  isMountPoint: false,
  isMissing: false,
  writeFault: undefined,
  unit: undefined,
}
const unit = { name: 'skep.service', restart: 'always' }

t.test('an executable in a writable directory has no obstacle', async (t) => {
  t.equal(obstacleOf(plain), undefined)
  t.equal(obstacleOf({ ...plain, unit }), undefined)
})

t.test('each obstacle names its remedy', async (t) => {
  const rows: readonly (readonly [Partial<InstallationFacts>, RegExp])[] = [
    [{ kind: 'npm' }, /; install the new version with npm/],
    [{ kind: 'archive' }, /; unpack the new archive/],
    [{ isFirstProcess: true }, /process 1.*--init/],
    [{ isMissing: true }, /has been removed; put the file back/],
    [{ isMountPoint: true }, /mount point; mount its directory/],
    [{ writeFault: 'EROFS' }, /^\/usr\/bin is read-only; remount it/],
    [{ writeFault: 'EROFS', unit }, /ReadWritePaths=\/usr\/bin /],
    [{ writeFault: 'EACCES' }, /may not write to \/usr\/bin; change/],
    [{ unit: { ...unit, restart: 'on-failure' } }, /Restart=on-failure.*set Restart=always/],
  ]
  for (const [facts, text] of rows) t.match(obstacleOf({ ...plain, ...facts }), text)
})

t.test('an agent that runs from source never replaces Node', async (t) => {
  t.match(obstacleOf(await factsOf(process.execPath)), /runs from source/)
})
