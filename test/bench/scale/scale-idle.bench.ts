// Measures the CPU and memory of an idle agent at each size of each subject (scale-subjects.ts).
// Each size has its own agent, and all are measured at the same time because the measurement is
// slow.
//
// To run only this benchmark: node test/bench/scale/scale-idle.bench.ts [SUBJECT...]

import { setTimeout as sleep } from 'node:timers/promises'
import { openLab } from '../../support/lab.ts'
import { cpuMsDuring, memoryOf } from '../support/process-usage.ts'
import { printCurves } from '../support/scale-curves.ts'
import { type ScaleNode, startScaleNode } from '../support/scale-node.ts'
import { chooseSubjects, makeParts } from '../support/scale-subjects.ts'

/** After this time, the agent has released its working memory. */
const afterMs = 30_000
/** Every periodic job of an idle agent runs at least once in this time. */
const idleMs = 60_000

const chosen = chooseSubjects(process.argv.slice(2))
const lab = await openLab({ hosts: chosen.flatMap(({ sizes }) => sizes).length })
try {
  const nodes: ScaleNode[] = []
  for (const subject of chosen) {
    for (const size of subject.sizes) {
      const node = await startScaleNode(lab.host(nodes.length))
      await subject.prepare?.(node)
      await makeParts(node, subject, { from: 0, to: size / subject.perPart })
      node.client.close()
      nodes.push(node)
    }
  }
  await sleep(afterMs)
  const spent = await Promise.all(nodes.map(({ pid }) => cpuMsDuring([pid], () => sleep(idleMs))))
  const percents = spent.map((ms) => (100 * ms) / idleMs)
  const megabytes = nodes.map(({ pid }) => memoryOf(pid).anonymousBytes / 1e6)
  for (const { title, sizes } of chosen) {
    printCurves(title, sizes, [
      { what: 'idle', unit: '%', values: percents.splice(0, sizes.length), concerns: 'all' },
      {
        what: 'anonymous memory',
        unit: 'MB',
        values: megabytes.splice(0, sizes.length),
        concerns: 'all',
      },
    ])
  }
} finally {
  lab.close()
}
