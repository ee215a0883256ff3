# Settings of Zensical. build.py adds the navigation. The site loads nothing from other hosts.
site_name: Gristmill
docs_dir: pages
use_directory_urls: false
extra_css: [style.css]
extra: {generator: false}

theme:
  font: false
  icon: {logo: lucide/wheat}
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight, toc.follow]
  palette:
    - {media: "(prefers-color-scheme)", toggle: {icon: lucide/sun-moon, name: Switch to light}}
    - {media: "(prefers-color-scheme: light)", scheme: default, toggle: {icon: lucide/sun, name: Switch to dark}}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, toggle: {icon: lucide/moon, name: Follow the system}}

markdown_extensions:
  - admonition
  - attr_list
  - pymdownx.highlight
  - pymdownx.superfences
  - tables
  - toc: {permalink: true}

plugins:
  - search
