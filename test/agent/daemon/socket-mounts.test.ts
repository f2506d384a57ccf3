// Tests which mounts are recognized as outdated mounts of the agent's socket.

import t from 'tap'
import { outdatedMountsOf } from '../../../agent/daemon/socket-mounts.ts'

const mount = (device: string, root: string, point = '/x') => ({
  device,
  root,
  point,
  isReadOnly: false,
})

t.test('only a deleted file with the path and device of the socket is replaced', async (t) => {
  const own = [mount('8:1', '/', '/'), mount('0:25', '/', '/run'), mount('0:30', '/a', '/run/sk')]
  const isOutdated = outdatedMountsOf('/run/skep/agent.sock', own)
  t.ok(isOutdated(mount('0:25', '/skep/agent.sock//deleted')))
  t.notOk(isOutdated(mount('0:25', '/skep/agent.sock')), 'the current socket')
  t.notOk(isOutdated(mount('0:25', '/skep')), 'the directory')
  t.notOk(isOutdated(mount('0:25', '/docker.sock//deleted')), 'another socket')
  t.notOk(isOutdated(mount('0:26', '/skep/agent.sock//deleted')), 'another file system')
  const isBound = outdatedMountsOf('/run/sk/agent.sock', own)
  t.ok(isBound(mount('0:30', '/a/agent.sock//deleted')), 'a directory that is a bind mount')
})
