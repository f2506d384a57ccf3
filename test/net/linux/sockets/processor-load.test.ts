// Tests the detection of a CPU shortage from the lines of /proc/stat (proc_stat(5)).

import t from 'tap'
import { ProcessorLoad } from '../../../../net/linux/sockets/processor-load.ts'

t.test('a CPU shortage begins below 30% idle time and ends above 55%', async (t) => {
  let idle = 500
  const load = new ProcessorLoad(() => `cpu  9 0 9 ${idle} 7 0 0\ncpu0 1\ncpu1 1\nintr 5\n`)
  const steps = [
    { atMs: 0, hundredths: 0, want: false, why: 'nothing is known yet' },
    { atMs: 100, hundredths: 4, want: true, why: 'a fifth' },
    { atMs: 110, hundredths: 0, want: true, why: 'too soon to look again' },
    { atMs: 200, hundredths: 10, want: true, why: 'half' },
    { atMs: 300, hundredths: 12, want: false, why: 'six tenths' },
    { atMs: 400, hundredths: 7, want: false, why: 'a third' },
    { atMs: 500, hundredths: 0, want: true, why: 'none' },
    {
      atMs: 9_000,
      hundredths: 1_700,
      want: true,
      why: 'a long interval between samples is ignored',
    },
    { atMs: 9_100, hundredths: 20, want: false, why: 'all' },
  ]
  for (const { atMs, hundredths, want, why } of steps) {
    idle += hundredths
    t.equal(load.isShort(atMs), want, why)
  }
})

t.test('no shortage is reported if the kernel provides no data', async (t) => {
  const load = new ProcessorLoad(() => '')
  t.same([load.isShort(0), load.isShort(100)], [false, false])
})
