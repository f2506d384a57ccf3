// Tests the statistics of cgroup v2. The differential test covers the version of its machine.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import {
  readBlockStats,
  readCpuStats,
  readMemoryStats,
} from '../../../../agent/api/embedded/cgroup-stats.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

t.test("the files of cgroup v2 are converted to Docker's fields and units", async (t) => {
  const path = scratchDirectory(t)
  const files = {
    'cpu.stat':
      'usage_usec 30\nuser_usec 20\nsystem_usec 10\nnr_periods 4\nnr_throttled 3\nthrottled_usec 2\n',
    'memory.stat': 'anon 5\ninactive_file 6\n',
    'memory.events': 'max 9\noom 1\n',
    'io.stat': '8:16 rbytes=100 wbytes=200 rios=1 wios=2\n',
  }
  for (const [name, text] of Object.entries(files)) writeFileSync(join(path, name), text)
  const source = { version: 2, directoryOf: () => path } as const
  t.strictSame(readCpuStats(source, 'id'), {
    cpu_usage: { total_usage: 30_000, usage_in_kernelmode: 10_000, usage_in_usermode: 20_000 },
    throttling_data: { periods: 4, throttled_periods: 3, throttled_time: 2_000 },
  })
  t.strictSame(readMemoryStats(source, 'id'), { stats: { anon: 5, inactive_file: 6 }, failcnt: 1 })
  t.match(readBlockStats(source, 'id'), {
    io_service_bytes_recursive: [
      { major: 8, minor: 16, op: 'read', value: 100 },
      { major: 8, minor: 16, op: 'write', value: 200 },
    ],
    io_serviced_recursive: null,
  })
})
