cmake_minimum_required(VERSION 3.16)
project(server CXX)
set(CMAKE_CXX_STANDARD 17)
find_package(Threads REQUIRED)

include(FetchContent)
set(ONCEFLIGHT_FEATURES core CACHE STRING "")
FetchContent_Declare(onceflight GIT_REPOSITORY "${REPOSITORY}" GIT_TAG main)
FetchContent_MakeAvailable(onceflight)

add_executable(shared threads.cpp)
target_link_libraries(shared PRIVATE onceflight::onceflight Threads::Threads)
add_executable(static threads.cpp)
target_link_libraries(static PRIVATE onceflight::onceflight_static Threads::Threads)

# Windows looks for a DLL beside the program.
if(WIN32)
  add_custom_command(TARGET shared POST_BUILD COMMAND "${CMAKE_COMMAND}" -E copy_if_different
    $<TARGET_FILE:onceflight::onceflight> $<TARGET_FILE_DIR:shared>)
endif()

enable_testing()
foreach(linkage shared static)
  add_test(NAME ${linkage} COMMAND ${linkage})
  set_property(TEST ${linkage} PROPERTY PASS_REGULAR_EXPRESSION "^1 execution, 4 results")
endforeach()

# The static library's -lutil must not resolve to this target.
add_library(util INTERFACE)
target_link_libraries(util INTERFACE no_such_library)
