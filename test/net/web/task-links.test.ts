// Tests the lifetime of links on socket pairs. The test supplies the time.

import t from 'tap'
import { asId, type TaskId } from '../../../core/base/id.ts'
import { defaultIngressPolicy } from '../../../core/object/ingress-policy.ts'
import { SOCK_NONBLOCK } from '../../../net/linux/constants.ts'
import { openSocketPair } from '../../../net/linux/spawn.ts'
import { StreamTools } from '../../../net/web/stream-tools.ts'
import { type TaskLink, TaskLinks } from '../../../net/web/task-links.ts'
import { TlsContexts } from '../../../net/web/tls-context.ts'
import { WebLoop } from '../../../net/web/web-loop.ts'

t.test('only a link behind a trusted proxy is replaced because of its age', async (t) => {
  const loop = new WebLoop((error) => t.fail(String(error)))
  const tools = new StreamTools(loop)
  const contexts = new TlsContexts({ hasAes: true })
  const links = new TaskLinks({ tools, contexts, report: () => undefined })
  const taskId = asId<TaskId>('task')
  const place = { address: '127.0.0.1', port: 80 }
  const opened: (TaskLink | undefined)[] = []
  const taskEnds: number[] = []
  t.teardown(() => {
    links.close()
    for (const fd of taskEnds) loop.calls.close(fd)
    for (const part of [contexts, tools, loop]) part.close()
  })
  const open = (trustedProxies: readonly string[], wanted?: TaskId): void => {
    const id = links.dial({
      upstream: 'shop',
      avoided: undefined,
      wanted,
      pair: { source: place, destination: place },
      policy: { ...defaultIngressPolicy, trustedProxies },
      protocol: 'http',
      serverName: '',
      onDialed: (link) => opened.push(link),
      onClosed: () => undefined,
    })
    const { own, other } = openSocketPair(SOCK_NONBLOCK)
    taskEnds.push(other)
    links.settle(id, { fd: own, taskId, isPair: true })
  }
  const usableAfter = (ageMs: number): readonly (boolean | undefined)[] => {
    links.expire(loop.nowMs + ageMs)
    return opened.map((link) => link?.connection.hasRoom)
  }
  open(['10.0.0.0/8'])
  open(['10.0.0.0/8'], taskId)
  open([])
  t.same(usableAfter(29_000), [true, true, true])
  t.same(usableAfter(31_000), [false, true, true])
})
