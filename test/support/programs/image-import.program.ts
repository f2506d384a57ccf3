// Imports images into a store in an endless loop and prints a dot for each image. Tests kill it
// during an import.
//
//   node image-import.program.ts DIRECTORY

import { systemClock } from '../../../agent/base/clock.ts'
import { openImageStore } from '../../../agent/containers/images/image-store.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { inPieces, savedImage } from '../images/image-store.ts'
import { tarOf } from '../images/tar.ts'

const [directory = '', start = '0'] = process.argv.slice(2)
const log = (): void => undefined
const store = await openImageStore({ directory, disk: realDisk, clock: systemClock, log })
const signal = AbortSignal.timeout(60_000)
for (let round = Number(start) * 1_000; ; round++) {
  const files = Array.from({ length: 200 }, (_, at) => ({ path: `f${at}`, content: `${round}` }))
  const layers = [tarOf(files), tarOf([{ path: 'last', content: `${round}` }])]
  await store.load(inPieces(savedImage({ layers, names: ['web:1', `web:r${round}`] })), { signal })
  process.stdout.write('.')
  if (round % 1_000 > 0) await store.remove(`web:r${round - 1}`, { isForced: true })
}
