// The thread of job.test.ts. The input names what the job does.

import { writeFileSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { type Job, serveJob } from '../../../agent/volume/job-thread.ts'

const jobs: Record<string, (job: Job) => Promise<unknown>> = {
  echo: ({ stream }) => pipeline(stream, stream),
  fill: async () => writeFileSync('/dev/full', 'data'),
  // The pause lasts until the test writes to the stream.
  pause: ({ paused, stream }) => paused(async () => `${(await stream.iterator().next()).value}`),
  spin: async function spin() {
    let sum = 0
    for (let count = 0; count < 1e7; count++) sum ^= count
    return sum
  },
  flood: async ({ stream }) => {
    for (let count = 0; count < 32; count++) stream.write(Buffer.alloc(1024 * 1024))
  },
}

serveJob(async (name: string, job) => await jobs[name]?.(job))
