// Tests the default ulimits, and the errors for limits that a node cannot set on either runtime.

import t from 'tap'
import {
  type HostLimits,
  resourceLimits,
} from '../../../agent/containers/runtime/security/resource-limits.ts'
import { explainUlimitError } from '../../../agent/containers/ulimits.ts'

const host: HostLimits = {
  own: `Limit                     Soft Limit           Hard Limit           Units
Max cpu time              unlimited            unlimited            seconds
Max file size             unlimited            unlimited            bytes
Max data size             unlimited            unlimited            bytes
Max stack size            8388608              unlimited            bytes
Max core file size        0                    unlimited            bytes
Max resident set          unlimited            unlimited            bytes
Max processes             unlimited            unlimited            processes
Max open files            1024                 4096                 files
Max locked memory         65536                8388608              bytes
`,
  canRaise: false,
  openFilesMax: 1_048_576,
}
const memlock = { name: 'memlock', soft: -1, hard: -1 }

t.test("the default limit on open files does not exceed the agent's own limit", async (t) => {
  const stack = { name: 'stack', soft: 1, hard: -1 }
  t.same(resourceLimits([stack], host), [{ name: 'nofile', soft: 1_024, hard: 4_096 }, stack])
})

t.test("a limit above the agent's own limit needs the privilege to raise it", async (t) => {
  t.throws(() => resourceLimits([memlock], host), {
    code: 'failed-precondition',
    message: /^cannot set ulimit memlock=-1:-1: .* at most 8388608, or .*LimitMEMLOCK/,
  })
  t.doesNotThrow(() => resourceLimits([{ ...memlock, soft: 1, hard: 8_388_608 }], host))
  t.same(resourceLimits([memlock], { ...host, canRaise: true }).at(-1), memlock)
})

t.test('limits that no privilege allows are rejected with a remedy', async (t) => {
  for (const [limit, message] of [
    [{ name: 'nofile', soft: 1, hard: -1 }, /nofile=1:-1: .* at most 1048576, or .*fs\.nr_open/],
    [{ name: 'core', soft: -1, hard: 5 }, /core=-1:5: the soft limit exceeds the hard limit; /],
    [{ name: 'files', soft: 1, hard: 1 }, /^invalid ulimit type: files; use one of cpu, /],
  ] as const) {
    t.throws(() => resourceLimits([limit], { ...host, canRaise: true }), { message })
  }
})

t.test("Docker's error about a limit is given the limit's name", async (t) => {
  const message =
    'OCI runtime create failed: error setting rlimits for ready process: error setting rlimit type 8: operation not permitted: unknown'
  t.match(
    explainUlimitError(message, [memlock]),
    /^cannot set ulimit memlock=-1:-1: operation not permitted; .*LimitMEMLOCK/,
  )
  t.equal(explainUlimitError(message, []), undefined, "the limit is one of Docker's own defaults")
  t.equal(explainUlimitError('no such file', [memlock]), undefined)
})
