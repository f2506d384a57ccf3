// Pushes a web image to the repository "shop" of a real registry. The image has no default command,
// so a service must run /start.sh. With SECONDS, the program in the image fails after that time.
//
//   publish-image.program.ts HOST:PORT TAG VERSION [SECONDS]

import { gzipSync } from 'node:zlib'
import { imageArchive, webImage } from '../images/images.ts'
import { pushImage } from '../images/local-registry.ts'

const [host = '', tag = '', version = '', seconds] = process.argv.slice(2)
const plan = webImage(version)
const content = `#!/bin/sh\nsleep ${seconds}\necho "the configuration is invalid"\nexit 1\n`
const files = (plan.files ?? []).map((file) =>
  seconds !== undefined && file.path === 'start.sh'
    ? { path: file.path, mode: 0o755, content }
    : file,
)
const plain = imageArchive({ ...plan, files })
await pushImage({ host, name: 'shop', tag, headers: {} }, [
  { plain, packed: gzipSync(plain, { level: 1 }) },
])
