// The thread that runs one side of a round. rounds.ts starts it.

import { weighTree } from '../files/tree-reader.ts'
import { serveJob } from '../job-thread.ts'
import { Copy } from './copy.ts'
import { receive } from './receiver.ts'
import type { RoundJob, WeighJob } from './rounds.ts'
import { send } from './sender.ts'

serveJob(async (input: RoundJob | WeighJob, job): Promise<unknown> => {
  if (input.type === 'weigh') return weighTree(input.directory)
  if (input.type === 'send') return await send(input, job)
  if (input.type === 'receive') return await receive(input, job)
  const copy = new Copy(input)
  try {
    await copy.finish()
    return copy.inspect().state
  } finally {
    copy.close()
  }
})
