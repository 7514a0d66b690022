# build.py copies this file beside the pages, and appends the navigation from docs/README.md.
site_name: ArqonBus
site_description: A replicated event log with job queues
docs_dir: pages
site_dir: html
use_directory_urls: false
# build.py checks the links in the finished site, which includes the API references.
validation: false
extra_css: [site/style.css]
theme:
  font: false
  logo: repository/console/ui/icon.svg
  favicon: repository/console/ui/icon.svg
  features: [content.code.copy, navigation.footer, navigation.prune, navigation.sections, navigation.tabs, toc.follow]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, toggle: {icon: lucide/sun, name: Use the dark theme}}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, toggle: {icon: lucide/moon, name: Use the light theme}}
markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
