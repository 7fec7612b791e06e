# Builds the C libraries with Cargo, for FetchContent, add_subdirectory and `cmake --install`.
# It defines the same targets as find_package(onceflight). See docs/reference/c-install.md.
cmake_minimum_required(VERSION 3.16)

set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS Cargo.toml packaging/static-libs)
file(STRINGS Cargo.toml version REGEX "^version = \"" LIMIT_COUNT 1)
string(REGEX MATCH "[0-9.]+" version "${version}")
project(onceflight VERSION ${version} LANGUAGES C)
include(GNUInstallDirs)

# A parent project may set these as normal variables, which a cache entry would hide before 3.21.
if(NOT DEFINED ONCEFLIGHT_FEATURES)
  set(ONCEFLIGHT_FEATURES full CACHE STRING
    "List of: core, sqlite, postgres, mysql, redis, memcached, stores, tls, http, full")
endif()
if(NOT DEFINED ONCEFLIGHT_CARGO_PROFILE)
  set(ONCEFLIGHT_CARGO_PROFILE release CACHE STRING "Cargo profile: release or dev")
endif()
string(COMPARE EQUAL "${CMAKE_SOURCE_DIR}" "${PROJECT_SOURCE_DIR}" is_top_level)
option(ONCEFLIGHT_INSTALL "Include onceflight in `cmake --install`" ${is_top_level})

find_program(ONCEFLIGHT_CARGO cargo HINTS "$ENV{CARGO_HOME}/bin" "$ENV{HOME}/.cargo/bin"
  NO_CMAKE_FIND_ROOT_PATH)
if(NOT ONCEFLIGHT_CARGO)
  message(FATAL_ERROR "onceflight is built with Cargo, which was not found. "
    "Install Rust from https://rustup.rs, or set ONCEFLIGHT_CARGO.")
endif()

set(cargo_dir "${PROJECT_BINARY_DIR}/cargo")
set(built "${cargo_dir}")
set(environment "CC=${CMAKE_C_COMPILER}")
set(target_option "")
set(binutils_prefix "")
if(ONCEFLIGHT_RUST_TARGET)
  string(APPEND built "/${ONCEFLIGHT_RUST_TARGET}")
  set(target_option --target ${ONCEFLIGHT_RUST_TARGET})
  string(REPLACE "-" "_" triple "${ONCEFLIGHT_RUST_TARGET}")
  string(TOUPPER "${triple}" upper_triple)
  set(environment
    "CC_${triple}=${CMAKE_C_COMPILER}" "CARGO_TARGET_${upper_triple}_LINKER=${CMAKE_C_COMPILER}")
  if(CMAKE_OBJCOPY MATCHES "^(.*-linux-[^/]*)objcopy$")
    set(binutils_prefix "${CMAKE_MATCH_1}")
  endif()
elseif(CMAKE_CROSSCOMPILING)
  message(FATAL_ERROR "To cross-compile onceflight, set ONCEFLIGHT_RUST_TARGET, "
    "for example to aarch64-unknown-linux-gnu.")
endif()
string(REGEX REPLACE "^dev$" debug profile_dir "${ONCEFLIGHT_CARGO_PROFILE}")
string(APPEND built "/${profile_dir}")
string(REPLACE ";" "," features "${ONCEFLIGHT_FEATURES}")

# Cargo runs on every build, because only it knows what is out of date. Make does not pass its
# jobserver to this command, so MAKEFLAGS would name closed file descriptors.
add_custom_target(onceflight_cargo
  COMMAND "${CMAKE_COMMAND}" -E env --unset=MAKEFLAGS --unset=MFLAGS --unset=CARGO_BUILD_TARGET
    ${environment} "${ONCEFLIGHT_CARGO}" build --locked --package onceflight-c
    --no-default-features "--features=${features}" --profile "${ONCEFLIGHT_CARGO_PROFILE}"
    --target-dir "${cargo_dir}" ${target_option}
  BYPRODUCTS "${built}/libonceflight.so" "${built}/libonceflight.a"
  WORKING_DIRECTORY "${PROJECT_SOURCE_DIR}"
  USES_TERMINAL VERBATIM)

# Programs link a staged installation, so they get the same libraries as from `make install`.
set(stage "${PROJECT_BINARY_DIR}/stage")
file(RELATIVE_PATH libdir "${CMAKE_INSTALL_PREFIX}" "${CMAKE_INSTALL_FULL_LIBDIR}")
if(NOT IS_ABSOLUTE "${CMAKE_INSTALL_LIBDIR}")
  set(libdir "${CMAKE_INSTALL_LIBDIR}")
elseif(libdir MATCHES "^\\.\\.")
  if(ONCEFLIGHT_INSTALL)
    message(FATAL_ERROR "CMAKE_INSTALL_LIBDIR must be inside CMAKE_INSTALL_PREFIX. "
      "For other layouts, use `make install LIBDIR=...`.")
  endif()
  set(libdir lib)
endif()
set(shared "${stage}/${libdir}/libonceflight.so.${PROJECT_VERSION}")
set(static "${stage}/${libdir}/libonceflight.a")
file(GLOB installed_sources include/* packaging/*.in)
add_custom_command(OUTPUT "${shared}" "${static}"
  COMMAND "${CMAKE_COMMAND}" -E remove_directory "${stage}"
  COMMAND "${CMAKE_COMMAND}" -E env "DESTDIR=${stage}" "LIBDIR=${libdir}"
    "CROSS_COMPILE=${binutils_prefix}" sh "${PROJECT_SOURCE_DIR}/packaging/install.sh" / "${built}"
  DEPENDS "${built}/libonceflight.so" "${built}/libonceflight.a" packaging/install.sh
    ${installed_sources}
  COMMENT "Staging onceflight"
  VERBATIM)
add_custom_target(onceflight_libraries ALL DEPENDS "${shared}" "${static}")
add_dependencies(onceflight_libraries onceflight_cargo)

add_library(onceflight::onceflight SHARED IMPORTED GLOBAL)
set_target_properties(onceflight::onceflight PROPERTIES
  IMPORTED_LOCATION "${shared}"
  IMPORTED_SONAME "libonceflight.so.${PROJECT_VERSION_MAJOR}"
  INTERFACE_INCLUDE_DIRECTORIES "${PROJECT_SOURCE_DIR}/include")
add_dependencies(onceflight::onceflight onceflight_libraries)

file(STRINGS packaging/static-libs static_libs)
separate_arguments(static_libs)
add_library(onceflight::onceflight_static STATIC IMPORTED GLOBAL)
set_target_properties(onceflight::onceflight_static PROPERTIES
  IMPORTED_LOCATION "${static}"
  INTERFACE_INCLUDE_DIRECTORIES "${PROJECT_SOURCE_DIR}/include"
  INTERFACE_LINK_OPTIONS "-Wl,-z,nodelete" # A plugin that contains the library must stay loaded.
  INTERFACE_LINK_LIBRARIES "${static_libs}")
add_dependencies(onceflight::onceflight_static onceflight_libraries)

# Installing the whole staging directory would change the permissions of existing directories.
if(ONCEFLIGHT_INSTALL)
  set(lib "${stage}/${libdir}")
  file(GLOB headers include/onceflight*)
  install(FILES ${headers} DESTINATION include)
  install(PROGRAMS "${shared}" DESTINATION "${libdir}")
  install(FILES "${static}" "${lib}/libonceflight.so" "${lib}/libonceflight.so.${PROJECT_VERSION_MAJOR}"
    DESTINATION "${libdir}")
  install(FILES "${lib}/pkgconfig/onceflight.pc" DESTINATION "${libdir}/pkgconfig")
  install(DIRECTORY "${lib}/cmake/onceflight" DESTINATION "${libdir}/cmake")
  install(DIRECTORY "${stage}/share/onceflight" DESTINATION share)
endif()
