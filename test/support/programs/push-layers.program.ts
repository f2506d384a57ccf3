// Pushes an image to a real registry. Its layers are the gzip files in the arguments, and it has no default
// command.
//
//   push-layers.program.ts HOST:PORT REPOSITORY TAG FILE...

import { readFileSync } from 'node:fs'
import { gunzipSync } from 'node:zlib'
import { pushImage } from '../images/local-registry.ts'

const [host = '', name = '', tag = '', ...paths] = process.argv.slice(2)
const layers = paths.map((path) => readFileSync(path))
await pushImage(
  { host, name, tag, headers: {} },
  layers.map((packed) => ({ plain: gunzipSync(packed), packed })),
)
